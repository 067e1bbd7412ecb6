//! The rules of the Raft paper for a single server, with one test for each.
//!
//! The list is that of etcd's `raft_paper_test`, 26 tests of sections 5.1 to 5.4.2, with our own names and code. Each
//! test quotes its sentence. Where the paper leaves a choice, the tests follow kapu: an election starts with pre-votes
//! (thesis, section 9.6), votes count when they are durable, and a commit index is sent with the next append or
//! heartbeat.
//!
//! The test simulates all other replicas. Rules for several replicas are tested in `tests/raft`.

mod elections;
mod one;
mod replication;
mod safety;
mod terms;
