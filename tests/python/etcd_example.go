// The program around the Go example of COMPATIBILITY.md. test_go.py adds the function `example`.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
)

func main() {
	if err := example(context.Background(), os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

// work prints the fencing token, and holds the lock until the standard input ends.
func work(token int64, lost <-chan struct{}) error {
	fmt.Println(token)
	done := make(chan struct{})
	go func() {
		io.Copy(io.Discard, os.Stdin)
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-lost:
		return errors.New("the lock is lost")
	}
}
