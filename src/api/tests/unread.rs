//! Tests of the limit for the replies that clients do not read.

use super::*;
use crate::lock::{Holder, Listed};
use crate::types::{Info, Permits};

const MIB: usize = 1024 * 1024;
const LIMIT_MIB: usize = limits::BACKLOG_BYTES_MAX / MIB;

/// A reply of a little more than `mib`. Real ones are smaller, so the tests would need far more of them.
fn large(mib: usize) -> Result<Outcome, RequestError> {
    let item = Listed {
        resource: Resource::new("a").unwrap(),
        number: 0,
        permits: Permits::EXCLUSIVE,
        holder: Holder {
            owner: Owner::new(b"me").unwrap(),
            info: Info::new(&"x".repeat(limits::INFO_BYTES_MAX)).unwrap(),
            fencing_token: FencingToken(1),
            held_for_ms: 0,
            expires_in_ms: 1,
            is_lost: false,
        },
    };
    Ok(Outcome::Listed {
        items: vec![item; mib * MIB / limits::INFO_BYTES_MAX],
        partitions: Some(1),
        is_last: true,
    })
}

/// A pipeline on a new connection, with `count` unread replies of `mib` each.
async fn unread(served: &mut Served, count: usize, mib: usize) -> Line {
    let line = open(&mut served.client().await.max_decoding_message_size(usize::MAX)).await;
    let mut replies = Vec::new();
    for id in 0..count {
        line.ask(id as u64, "a");
        replies.push(served.next().await.1);
    }
    replies.into_iter().for_each(|reply| reply(large(mib)));
    served.expect_good().await;
    line
}

async fn can_read(line: &mut Line, count: usize) -> bool {
    for _ in 0..count {
        if line.replies.message().await.is_err() {
            return false;
        }
    }
    true
}

/// Symptom: 20 pipelines that were not read took 265 MiB, and nothing limited their sum.
#[tokio::test]
async fn unread_replies_close_one_connection_and_read_ones_do_not_count() {
    let mut served = start().await;
    let (most, half) = (LIMIT_MIB * 3 / 4, LIMIT_MIB / 2);
    let mut first = unread(&mut served, most, 1).await;
    let mut second = unread(&mut served, half, 1).await;
    assert!(!can_read(&mut first, most).await);
    assert!(can_read(&mut second, half).await);

    let mut third = unread(&mut served, most, 1).await;
    assert!(can_read(&mut third, most).await);
    second.ask(0, "a");
    served.answer(Ok(Outcome::Unlocked)).await;
    assert!(can_read(&mut second, 1).await);
}

/// The transport takes the first reply of a stream at once, as it takes the reply of a unary call or of REST.
#[tokio::test]
async fn a_reply_counts_while_the_transport_has_it() {
    let mut served = start().await;
    let mut first = unread(&mut served, 1, LIMIT_MIB * 3 / 4).await;
    let mut second = unread(&mut served, 1, LIMIT_MIB / 3).await;
    assert!(!can_read(&mut first, 1).await);
    assert!(can_read(&mut second, 1).await);
}
