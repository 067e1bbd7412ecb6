//! Frees locks whose guards are gone, while the cluster may not be reachable.

use std::time::Duration;

use super::Client;
use crate::client::ClientError;
use crate::clock::BoxFuture;
use crate::lock::{Command, Request};

/// The timeout of one request. It is repeated until the hold has ended.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The pause after that. It doubles each time, up to the maximum: a program may have dropped thousands of locks.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

impl Client {
    /// Waits for the unlocks that this client and its clones send in the background: those of dropped guards, and of
    /// cancelled acquisitions. Call it before the program ends. Otherwise these locks stay held until their leases end.
    ///
    /// It does not release a guard that still exists. It also waits for guards that are dropped during the call, so
    /// stop other tasks first. `Ok` means that the client has nothing more to send: it gives up an unlock when the
    /// time of its lease and its lock delay is over, or if the cluster refuses it for good, for example without a
    /// permission.
    ///
    /// ```no_run
    /// # async fn example(client: kapu::Client) -> Result<(), kapu::ClientError> {
    /// let result = run(&client).await; // it may drop a guard, for example with `?`
    /// client.flush().await?;
    /// # result
    /// # }
    /// # async fn run(client: &kapu::Client) -> Result<(), kapu::ClientError> { Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Unknown`] if some unlocks are not finished within the timeout. They continue in the background.
    pub async fn flush(&self) -> Result<(), ClientError> {
        let (unlocks, timeout) = (&self.core.background_unlocks, self.timeout);
        let keep_pauses_short = async {
            loop {
                unlocks.send_replace(());
                self.env().clock.sleep(TIMEOUT_MAX).await;
            }
        };
        tokio::select! {
            biased;
            () = unlocks.closed() => Ok(()),
            never = keep_pauses_short => never,
            () = self.env().clock.sleep(timeout) => Err(ClientError::Unknown {
                last: format!(
                    "{} unlock(s) are still in progress after {timeout:?}; if the program ends now, these locks may stay held until their leases end",
                    unlocks.receiver_count()
                ),
            }),
        }
    }

    /// Runs [`Client::finish`] in the background.
    pub(in crate::client) fn finish_in_background(
        &self,
        command: impl Fn() -> Command + Send + 'static,
        time: Duration,
    ) {
        self.core.env.spawn.spawn("client unlock", self.finish(command, time));
    }

    /// Sends a command that ends a hold or a place in a line. Repeats it until there is an outcome, or until `time` is
    /// over: then the hold has ended anyway. `command` returns the command for the present moment.
    pub(in crate::client) fn finish(
        &self,
        command: impl Fn() -> Command + Send + 'static,
        time: Duration,
    ) -> BoxFuture<'static, ()> {
        let (client, mut flushes) = (self.clone(), self.core.background_unlocks.subscribe());
        Box::pin(async move {
            let deadline = client.now().saturating_add(time);
            let mut pause = PAUSE_MIN;
            while client.now() < deadline {
                let left = deadline.saturating_sub(client.now());
                let result = client
                    .perform(&Request::Command(command()), left.min(TIMEOUT_MAX))
                    .await;
                if !result.is_err_and(|error| error.is_retryable()) {
                    return;
                }
                let left = deadline.saturating_sub(client.now());
                pause = tokio::select! {
                    biased;
                    _ = flushes.changed() => PAUSE_MIN,
                    () = client.env().clock.sleep(pause.min(left)) => (pause * 2).min(PAUSE_MAX),
                };
            }
        })
    }
}
