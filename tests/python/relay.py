"""A TCP relay that delays one request."""

import contextlib
import socket
import threading


class Relay:
    """Passes connections on to `target`. The first one that sends `marker` is silent until `release`.

    With `disconnects`, its caller sees the end of the connection at once, and the target does not. `has_reacted` is
    set when the target then sends a message, or closes the connection. Pings and other frames of HTTP/2 do not count.
    `passed` has all bytes that the target has got.
    """

    def __init__(self, address, target):
        self.marker, self.release, self.disconnects = None, threading.Event(), False
        self.target, self.has_reacted = target, threading.Event()
        self.before_disconnect, self.passed = lambda: None, bytearray()
        host, port = address.split(":")
        self.listener = socket.create_server((host, int(port)))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                caller, _ = self.listener.accept()
                with contextlib.suppress(ConnectionError):
                    node, is_silent = socket.create_connection(tuple(self.target.split(":"))), threading.Event()
                    for direction in self.pass_requests, self.pass_replies:
                        threading.Thread(target=direction, args=[caller, node, is_silent], daemon=True).start()

    def pass_requests(self, caller, node, is_silent):
        with sending_to(node):
            while data := caller.recv(65536):
                if has_marker := (marker := self.marker) and marker in data:
                    self.marker = None
                    is_silent.set()
                    if self.disconnects:
                        self.before_disconnect()
                        caller.shutdown(socket.SHUT_RDWR)
                self.wait_if(is_silent)
                node.sendall(data)
                self.passed += data
                if self.disconnects and has_marker:
                    # A node may drop requests that arrive together with the end of their connection.
                    self.has_reacted.wait()
                    return
            self.wait_if(is_silent)

    def pass_replies(self, caller, node, is_silent):
        with sending_to(caller):
            while data := node.recv(65536):
                self.wait_if(is_silent)
                if not (self.disconnects and is_silent.is_set()):
                    caller.sendall(data)
                elif has_data_frame(data):
                    self.has_reacted.set()
            self.wait_if(is_silent)
        if is_silent.is_set():
            self.has_reacted.set()

    def wait_if(self, is_silent):
        if is_silent.is_set():
            self.release.wait()


@contextlib.contextmanager
def sending_to(sink):
    """Ends the connection when the block ends."""
    with contextlib.suppress(OSError), sink:
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        yield
        sink.shutdown(socket.SHUT_RDWR)


def has_data_frame(frames):
    """A frame of HTTP/2 has a head of 9 bytes. It begins with the length in 3 bytes, and the type."""
    while len(frames) >= 9:
        if frames[3] == 0:
            return True
        frames = frames[9 + int.from_bytes(frames[:3], "big") :]
    return False
