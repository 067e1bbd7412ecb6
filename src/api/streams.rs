//! The requests of the streams of Kahuna and etcd.
//!
//! The transport polls a stream of replies only while its client reads. So each request runs in a task: otherwise it
//! would never end, and would count towards the limits that all clients of the node share.

use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use tokio::sync::oneshot;
use tonic::Status;

use crate::env::Spawn;
use crate::limits;

/// Answers the requests in any order. An error ends the stream, and the end of the stream cancels its requests.
pub fn answer_each<R, T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
    spawn: Arc<dyn Spawn>,
    requests: impl Stream<Item = Result<R, Status>>,
    answer: impl Fn(R) -> F,
) -> impl Stream<Item = Result<T, Status>> {
    let start = move |request| {
        let (work, (mut sender, reply)) = (answer(request), oneshot::channel());
        let task = async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = work => drop(sender.send(result)),
            }
        };
        spawn.spawn("request of a stream", Box::pin(task));
        async {
            reply
                .await
                .map_err(|_| Status::unknown("the node dropped the request"))?
        }
    };
    requests.map_ok(start).try_buffer_unordered(limits::STREAM_REQUESTS_MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _, stream};

    use super::*;
    use crate::env::TokioSpawn;

    /// Two requests, each of which ends when the test sends its reply.
    fn two_requests() -> ([oneshot::Sender<u8>; 2], impl Stream<Item = Result<u8, Status>>) {
        let ((first, one), (second, two)) = (oneshot::channel(), oneshot::channel());
        let answer = |reply: oneshot::Receiver<u8>| reply.map(|reply| Ok(reply.unwrap()));
        let replies = answer_each(Arc::new(TokioSpawn), stream::iter([Ok(one), Ok(two)]), answer);
        ([first, second], replies)
    }

    /// Symptom: one connection that did not read its replies blocked the requests of all other clients.
    #[tokio::test]
    async fn a_request_ends_while_nobody_reads_the_replies() {
        let ((mut running, is_running), (go, may_end)) = (oneshot::channel::<()>(), oneshot::channel::<()>());
        let answer = async |(_is_running, may_end): (_, oneshot::Receiver<()>)| Ok(may_end.await);
        let requests = stream::iter([Ok((is_running, may_end))]);
        let mut replies = Box::pin(answer_each(Arc::new(TokioSpawn), requests, answer));
        assert!(replies.next().now_or_never().is_none());
        go.send(()).unwrap();
        running.closed().await;
    }

    /// Symptom: a lease of etcd in a partition without a leader delayed the replies for all other leases.
    #[tokio::test]
    async fn a_reply_overtakes_an_earlier_request_which_ends_with_the_stream() {
        let ([mut first, second], replies) = two_requests();
        second.send(2).unwrap();
        assert_eq!(Box::pin(replies).next().await.unwrap().unwrap(), 2);
        first.closed().await;
    }
}
