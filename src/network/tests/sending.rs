//! Tests of the sending side: batching, dropped messages, reconnects, and reported refusals.

use super::*;

#[tokio::test]
async fn what_waits_leaves_in_one_frame() {
    let (sink, mut frames) = sink(1, unreachable());
    let (peers, _) = start(vec![Ok(sink)]);
    // The sender runs only while the test waits. So it finds all of these messages, and the first connection attempt
    // clears none of them.
    tokio::task::yield_now().await;
    for partition in 0..100 {
        peers.send(of(partition, vec![message(2, 1), message(3, 9), message(2, 2)]));
    }
    let frame = frames.recv().await.unwrap();
    assert_eq!(rounds(&frame), [1, 2].repeat(100));
    assert_eq!(frame.header.sequence, 2, "after the introduction");
    assert_eq!(frame.header.node.client_address, "client-1:2070");
    peers.send(of(0, vec![message(2, 3)]));
    let frame = frames.recv().await.unwrap();
    assert_eq!((rounds(&frame), frame.header.sequence), (vec![3], 3));
}

#[tokio::test]
async fn what_does_not_fit_in_one_frame_leaves_in_several() {
    let (sink, mut frames) = sink(1, unreachable());
    let (peers, _) = start(vec![Ok(sink)]);
    tokio::task::yield_now().await;
    let large = limits::ENTRY_BYTES_MAX;
    let count = 2 * limits::FRAME_BYTES_MAX / large;
    peers.send(of(0, vec![append(large); count]));
    let (mut arrived, mut frames_used) = (0, 0);
    while arrived < count {
        arrived += frames.recv().await.unwrap().messages.len();
        frames_used += 1;
    }
    assert_eq!((arrived, frames_used), (count, 3), "nearly full frames");
}

#[tokio::test]
async fn a_full_queue_drops_and_goes_on() {
    let (sink, mut frames) = sink(1, unreachable());
    let (peers, _) = start(vec![Ok(sink)]);
    tokio::task::yield_now().await;
    let over = limits::PEER_QUEUE_MESSAGES_MAX as u64 + 5;
    peers.send(of(0, (0..over).map(|round| message(2, round)).collect()));
    for _ in 0..limits::PEER_QUEUE_MESSAGES_MAX / limits::FRAME_MESSAGES_MAX {
        assert_eq!(frames.recv().await.unwrap().messages.len(), limits::FRAME_MESSAGES_MAX);
    }
    peers.send(of(0, vec![message(2, 7)]));
    assert_eq!(rounds(&frames.recv().await.unwrap()), [7]);
}

#[test]
fn a_queue_is_bounded_in_bytes() {
    let queue = queue::PeerQueue::default();
    let large = limits::APPEND_BYTES_MAX;
    let most = limits::PEER_QUEUE_BYTES_MAX / large;
    let dropped = queue.push_all(of(0, vec![append(large); most]));
    assert_eq!(dropped, 1, "the overheads do not fit in");
    queue.clear();
    assert_eq!(queue.push_all(of(0, vec![append(large)])), 0, "there is room again");
    assert_eq!(
        queue.push_all(of(0, vec![append(limits::FRAME_BYTES_MAX)])),
        1,
        "fits in no frame"
    );
}

async fn let_the_sender_run() {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn what_waited_for_an_unreachable_peer_is_dropped() {
    let (sink, mut frames) = sink(1, unreachable());
    let (peers, _) = start(vec![Err(unreachable()), Err(unreachable()), Ok(sink)]);
    peers.send(of(0, vec![message(2, 1)]));
    // Let the sender fail twice: it clears the queue, connects and pauses without waiting for anything else.
    let_the_sender_run().await;
    peers.send(of(0, vec![message(2, 2)]));
    assert_eq!(rounds(&frames.recv().await.unwrap()), [2]);
}

#[tokio::test]
async fn a_broken_stream_is_dialled_again() {
    let (first, mut first_frames) = sink(1, unreachable());
    let (second, mut second_frames) = sink(1, unreachable());
    let (peers, _) = start(vec![Ok(first), Err(unreachable()), Ok(second)]);
    tokio::task::yield_now().await;
    peers.send(of(0, vec![message(2, 1)]));
    assert_eq!(rounds(&first_frames.recv().await.unwrap()), [1]);
    drop(first_frames);
    let frame = loop {
        peers.send(of(0, vec![message(2, 2)]));
        tokio::task::yield_now().await;
        if let Ok(frame) = second_frames.try_recv() {
            break frame;
        }
    };
    assert!(rounds(&frame).iter().all(|&round| round == 2));
    assert!(frame.header.sequence > 2, "it goes on counting");
}

/// Symptom: a follower lost its first vote request after a restart of the other follower, and so the election.
/// Cause: followers send to each other only in elections, and the sender noticed a broken stream only when it sent.
#[tokio::test]
async fn a_stream_that_ends_while_it_is_idle_costs_no_message() {
    let (first, first_frames) = sink(1, unreachable());
    let (second, mut second_frames) = sink(1, unreachable());
    let (peers, _) = start(vec![Ok(first), Ok(second)]);
    let_the_sender_run().await;
    drop(first_frames);
    let_the_sender_run().await;
    peers.send(of(0, vec![message(2, 1)]));
    let_the_sender_run().await;
    assert_eq!(rounds(&second_frames.try_recv().unwrap()), [1]);
}

#[tokio::test]
async fn a_peer_that_may_be_in_several_places_is_looked_for_in_each_in_turn() {
    let (sink, frames) = sink(1, unreachable());
    let script = vec![Err(unreachable()), Err(refused(RefusalReason::SameId)), Ok(sink)];
    let (peers, _, _told, mut dials) = start_at(&["a", "b", "c"], Arc::<NoTime>::default(), script);
    for expected in ["a", "b", "c"] {
        assert_eq!(dials.recv().await.unwrap(), expected);
    }
    drop(frames);
    assert_eq!(
        dialed_next(&peers, &mut dials).await,
        "a",
        "a stream that broke at once proves nothing"
    );
}

/// The next address that is dialed after the open stream is found broken.
async fn dialed_next(peers: &Peers, dials: &mut mpsc::UnboundedReceiver<String>) -> String {
    loop {
        peers.send(of(0, vec![message(2, 2)]));
        tokio::task::yield_now().await;
        if let Ok(address) = dials.try_recv() {
            return address;
        }
    }
}

#[tokio::test]
async fn a_place_in_which_the_peer_was_for_long_is_tried_again_first() {
    let (sink, mut frames) = sink(1, unreachable());
    let clock = Arc::<NoTime>::default();
    let script = vec![Err(unreachable()), Ok(sink)];
    let (peers, gate, _told, mut dials) = start_at(&["a", "b"], Arc::clone(&clock) as Arc<dyn Clock>, script);
    for expected in ["a", "b"] {
        assert_eq!(dials.recv().await.unwrap(), expected);
    }
    peers.send(of(0, vec![message(2, 1)]));
    confirm(&gate, frames.recv().await.unwrap().header.sequence);
    clock.0.store(2, Ordering::Relaxed);
    several_rounds().await;
    drop(frames);
    assert_eq!(dialed_next(&peers, &mut dials).await, "b");
}

/// Lets the sender run several times. Its pauses end immediately, so it sends an empty frame each time.
async fn several_rounds() {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn an_empty_frame_is_sent_only_after_a_silence() {
    let (sink, _frames) = sink(1, unreachable());
    let clock = Arc::<NoTime>::default();
    let (_peers, gate, _told, _dials) = start_at(&["a"], Arc::clone(&clock) as Arc<dyn Clock>, vec![Ok(sink)]);
    for seconds in 0..3 {
        clock.0.store(seconds, Ordering::Relaxed);
        several_rounds().await;
        assert_eq!(gate.frames().sent(), seconds + 1);
    }
}

/// Node 2 reports that it has accepted this frame of node 1.
fn confirm(gate: &Gate, sequence: u64) {
    let incarnation = own(1).node.incarnation;
    let frame = receiving::frame_of_two(|header| header.accepted = FrameId { incarnation, sequence });
    gate.frames().note(&decode_frame(&frame).unwrap().header, incarnation);
}

/// Symptom: a node on an old copy of its disk was refused, and took part again after a second: another program listened
/// at an earlier address of the peer, and did not refuse anything.
#[tokio::test]
async fn a_suspended_node_continues_only_after_the_peer_has_accepted_its_frames() {
    let (sink, _frames) = sink(1, unreachable());
    let clock = Arc::<NoTime>::default();
    let script = vec![Err(refused(RefusalReason::OldDisk { known: 2, found: 1 })), Ok(sink)];
    let (_peers, gate, _told, _dials) = start_at(&["a"], Arc::clone(&clock) as Arc<dyn Clock>, script);
    several_rounds().await;
    clock.0.store(2, Ordering::Relaxed);
    several_rounds().await;
    assert!(!gate.is_open(), "silence is not acceptance");
    confirm(&gate, 1);
    clock.0.store(3, Ordering::Relaxed);
    several_rounds().await;
    assert!(gate.is_open());
}

/// Symptom: a node that had moved, but still had its old address in `--peers`, received nothing, and its status was
/// good.
#[tokio::test]
async fn a_node_that_receives_nothing_from_a_peer_reports_it() {
    let (sink, _frames) = sink(1, unreachable());
    let clock = Arc::<NoTime>::default();
    let (_peers, gate, _told, _dials) = start_at(&["a"], Arc::clone(&clock) as Arc<dyn Clock>, vec![Ok(sink)]);
    for (seconds, expected) in [(2, vec![]), (5, vec![NodeId(2)])] {
        several_rounds().await;
        clock.0.store(seconds, Ordering::Relaxed);
        several_rounds().await;
        assert_eq!(gate.frames().unconfirmed(), expected);
    }
    confirm(&gate, 1);
    clock.0.store(6, Ordering::Relaxed);
    several_rounds().await;
    assert_eq!(gate.frames().unconfirmed(), []);
}

#[tokio::test]
async fn a_refusal_counts_once_until_there_is_another_one() {
    let (removed, other) = (RefusalReason::Removed, RefusalReason::OtherName);
    let script = [&removed, &removed, &other, &removed].map(|reason| Err(refused(reason.clone())));
    let (_peers, mut told) = start(script.into());
    for _ in 0..2 {
        assert_eq!(told.recv().await.unwrap(), End::Removed);
    }
    assert!(told.try_recv().is_err());
}

#[tokio::test]
async fn senders_end_with_their_peers() {
    let (sink, mut frames) = sink(1, unreachable());
    let (peers, mut told) = start(vec![Ok(sink)]);
    tokio::task::yield_now().await;
    peers.send(of(0, vec![message(2, 1)]));
    frames.recv().await.unwrap();
    drop(peers);
    assert!(frames.recv().await.is_none(), "the stream is closed");
    assert!(told.recv().await.is_none(), "the task is gone");
}

/// Symptom: after a silent node was removed, `kapu status` complained about it until the next restart.
#[tokio::test]
async fn a_removed_peer_is_not_reported_as_silent() {
    let (sink, _frames) = sink(1, unreachable());
    let clock = Arc::<NoTime>::default();
    let (peers, gate, _told, _dials) = start_at(&["a"], Arc::clone(&clock) as Arc<dyn Clock>, vec![Ok(sink)]);
    several_rounds().await;
    clock.0.store(6, Ordering::Relaxed);
    several_rounds().await;
    assert_eq!(gate.frames().unconfirmed(), [NodeId(2)]);
    peers.set(&BTreeMap::new());
    several_rounds().await;
    clock.0.store(60, Ordering::Relaxed);
    several_rounds().await;
    assert_eq!(gate.frames().unconfirmed(), [], "node 2 is no peer any more");
}

/// Symptom: a peer got another address, and silence there counted as a confirmation.
#[tokio::test]
async fn a_confirmation_at_an_earlier_address_does_not_count() {
    let (first, _first_frames) = sink(1, unreachable());
    let (second, _second_frames) = sink(1, unreachable());
    let clock = Arc::<NoTime>::default();
    let script = vec![Ok(first), Ok(second)];
    let (peers, gate, _told, _dials) = start_at(&["a"], Arc::clone(&clock) as Arc<dyn Clock>, script);
    several_rounds().await;
    confirm(&gate, 1);
    peers.set(&BTreeMap::from([(NodeId(2), vec!["b".to_owned(), "a".to_owned()])]));
    several_rounds().await;
    clock.0.store(60, Ordering::Relaxed);
    several_rounds().await;
    assert_eq!(gate.frames().unconfirmed(), [NodeId(2)], "nothing has answered at b");
}
