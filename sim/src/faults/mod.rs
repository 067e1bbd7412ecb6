//! The faults: each kind has its data, its random choice and its execution in one file.
//!
//! Variations of one idea share a file. A fault is drawn before the run starts and is plain data, so a plan can be
//! printed, stored, shrunk, and replayed after the code has changed. `sim/README.md` says how to add a fault.
//!
//! No fault exceeds what the protocol must survive: the disks of a majority lose only unsynced data, and monotonic
//! clocks drift within the allowance of the clients. Wall clocks may show any time: they are only for display, and a
//! step of one must not end a lease.

#[macro_use]
mod registry;
pub mod schedule;

mod backup;
mod clock;
mod crash;
mod delay;
mod deposed_leader;
mod disk;
mod drain;
mod false_refusal;
mod filler;
mod foreign_node;
mod interrupted_snapshot;
mod join;
mod leaders;
mod leave;
mod links;
mod long_tail;
mod lossy_network;
mod no_descriptors;
mod pause;
mod relocate;
mod restart;
mod roll_back;
mod rot;
mod stall_reads;
mod swap;
mod transfer;
mod wipe;

use crate::nemesis::Injector;

/// A kind of fault. The type that implements it has the data of one fault, as a plan contains it. Nodes are counted
/// from one.
trait Inject {
    /// The nodes that the data names. A plan must not name nodes that do not exist.
    fn nodes(&self) -> Vec<u64> {
        Vec::new()
    }

    /// The partition that the data names.
    fn partition(&self) -> Option<u32> {
        None
    }

    /// Injects the fault, waits until its duration is over, and reverts it.
    fn inject(&self, injector: &Injector) -> impl Future<Output = ()> + Send;
}

// All kinds: the name in a plan, the type, its file, and its schedule (see `schedule::Schedule`).
//
// Add new kinds at the end: a run draws its random choices in this order.
faults! {
    "crash" Crash in crash: Common,
    "crash_twice" CrashTwice in crash: Common,
    "crash_all" CrashAll in crash: Common,
    "pause" Pause in pause: Common,
    "suspend" Suspend in pause: Common,
    "restart" Restart in restart: Common,
    "rolling_restart" RollingRestart in restart: Common,
    "cut" Cut in links: BetweenNodes,
    "isolate" Isolate in links: BetweenNodes,
    "split" Split in links: BetweenNodes,
    "ring" Ring in links: BetweenNodes,
    "bridge" Bridge in links: BetweenNodes,
    "flap" Flap in links: BetweenNodes,
    "delay" Delay in delay: BetweenNodes,
    "lossy_network" LossyNetwork in lossy_network: Common,
    "slow_disk" SlowDisk in disk: Common,
    "stall_disk" StallDisk in disk: Common,
    "sync_error" SyncError in disk: Common,
    "disk_full" DiskFull in disk: Common,
    "drift" Drift in clock: Common,
    "inbound_cut" InboundCut in links: BetweenNodes,
    "late_requests" LateRequests in delay: Common,
    "late_replies" LateReplies in delay: Common,
    "deposed_leader" DeposedLeader in deposed_leader: OfLeaders,
    "stall_sync" StallSync in disk: Common,
    "rot" Rot in rot: OfDisks,
    "wipe" Wipe in wipe: OfDisks,
    "roll_back" RollBack in roll_back: OfDisks,
    "swap" Swap in swap: OfDisks,
    "wall_step" WallStep in clock: Common,
    "join" Join in join: OfMembers(3),
    "leave" Leave in leave: OfMembers(2),
    "replace" Replace in leave: OfMembers(1),
    "move" Move in relocate: OfMembers(1),
    "move_all" MoveAll in relocate: OfMembers(1),
    "join_two" JoinTwo in join: OfMembers(1),
    "join_wrong_id" JoinWrongId in join: OfMembers(1),
    "remove_wrong" RemoveWrong in leave: OfMembers(1),
    "transfer" Transfer in transfer: OfMembers(2),
    "slew" Slew in clock: Common,
    "foreign_node" ForeignNode in foreign_node: Once,
    "false_refusal" FalseRefusal in false_refusal: OfDisks,
    "no_descriptors" NoDescriptors in no_descriptors: Common,
    "drain" Drain in drain: OfMembers(4),
    "backup" Backup in backup: Common,
    "long_tail" LongTail in long_tail: Once,
    "remove_with_hung_disks" RemoveWithHungDisks in leave: Once,
    "stall_reads" StallReads in stall_reads: Once,
    "interrupted_snapshot" InterruptedSnapshot in interrupted_snapshot: Once,
}
