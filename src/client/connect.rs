//! The production client: gRPC, the system clock, system entropy, and tasks on the current tokio runtime.
//!
//! This is the only module of the client that uses the process environment directly. The simulation does not use it.

use std::sync::Arc;

use rand::TryRng;
use rand::rngs::SysRng;
use tokio::runtime::Handle;

use super::{Client, ClientEnv, ClientError, GrpcCaller};
use crate::clock::{BoxFuture, Clock, SystemClock};
use crate::config::CLIENT_ADDRESS_DEFAULT;
use crate::env::{Spawn, TokioSpawn};
use crate::security::Credentials;

impl Client {
    /// A client with the settings of the command line: the endpoints in the variable `KAPU_ENDPOINTS`, by default
    /// `127.0.0.1:2070`, and the name or id of the cluster in `KAPU_CLUSTER`, if it is set. The credentials are
    /// those of [`Credentials::from_env`]. Otherwise as [`Client::connect`].
    ///
    /// # Errors
    /// [`ClientError::BadEndpoint`] and [`ClientError::BadCredentials`].
    ///
    /// # Panics
    /// If called outside of a tokio runtime.
    pub async fn from_env() -> Result<Self, ClientError> {
        let variable = |name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
        Self::of_settings(variable("KAPU_ENDPOINTS"), variable("KAPU_CLUSTER")).await
    }

    /// A client of the same cluster with connections of its own, for benchmarks.
    #[doc(hidden)]
    pub async fn connect_again(&self, credentials: Credentials) -> Result<Self, ClientError> {
        let other = Self::connect_with([self.endpoints_text()], credentials).await?;
        if let Some(cluster) = self.cluster().await? {
            other.use_cluster(cluster);
        }
        Ok(other.with_timeout(self.timeout()))
    }

    /// A client of other endpoints, with the same connections, credentials and timeout.
    #[doc(hidden)]
    pub fn at<E: Into<String>>(&self, endpoints: impl IntoIterator<Item = E>) -> Result<Self, ClientError> {
        let seed = self.new_acquisition().0;
        let env = ClientEnv {
            seed,
            ..self.env().clone()
        };
        Ok(Self::new(env, endpoints)?.with_timeout(self.timeout()))
    }

    async fn of_settings(endpoints: Option<String>, cluster: Option<String>) -> Result<Self, ClientError> {
        let endpoints = endpoints.unwrap_or_else(|| CLIENT_ADDRESS_DEFAULT.to_owned());
        let client = Self::connect_with([endpoints], Credentials::from_env()?).await?;
        Ok(match cluster.filter(|cluster| !cluster.is_empty()) {
            Some(cluster) => client.of_cluster(&cluster),
            None => client,
        })
    }

    /// A client of a cluster over gRPC, with the system clock and a random seed. It connects when the first request is
    /// sent.
    ///
    /// Each text is `host:port`, `http://host:port`, or several of them separated by commas.
    ///
    /// # Errors
    /// [`ClientError::BadEndpoint`].
    ///
    /// # Panics
    /// If called outside of a tokio runtime.
    pub async fn connect<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Result<Self, ClientError> {
        Self::connect_with(endpoints, Credentials::default()).await
    }

    /// As [`Client::connect`], with TLS or a token. With TLS, an endpoint may also be `https://host:port`.
    ///
    /// # Errors
    /// [`ClientError::BadEndpoint`].
    ///
    /// # Panics
    /// If called outside of a tokio runtime.
    #[expect(
        clippy::unused_async,
        reason = "async callers always have a tokio runtime, which this function needs"
    )]
    pub async fn connect_with<E: Into<String>>(
        endpoints: impl IntoIterator<Item = E>,
        credentials: Credentials,
    ) -> Result<Self, ClientError> {
        let has_tls = credentials.tls.is_some();
        let endpoints = endpoints.into_iter().map(|text| match has_tls {
            true => text.into().replace("https://", ""),
            false => text.into(),
        });
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let spawn: Arc<dyn Spawn> = Arc::new(RuntimeSpawn(Handle::current()));
        let caller = Arc::new(GrpcCaller::new(Arc::clone(&clock), Arc::clone(&spawn), credentials));
        let seed = SysRng.try_next_u64().expect("the system has entropy");
        Self::new(
            ClientEnv {
                caller,
                clock,
                spawn,
                seed,
            },
            endpoints,
        )
    }
}

/// Spawns tasks on a fixed runtime. A guard may be dropped on a thread without a runtime, and its drop must not panic.
struct RuntimeSpawn(Handle);

impl Spawn for RuntimeSpawn {
    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) {
        self.0.spawn(future);
    }

    fn spawn_blocking(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        TokioSpawn.spawn_blocking(name, future);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_variables_have_the_same_meaning_as_on_the_command_line() {
        let client = async |endpoints: Option<&str>, cluster: Option<&str>| {
            let (endpoints, cluster) = (endpoints.map(str::to_owned), cluster.map(str::to_owned));
            let client = Client::of_settings(endpoints, cluster).await?;
            Ok::<_, ClientError>((format!("{client:?}"), client.has_configured_cluster()))
        };
        let (text, is_configured) = client(None, Some("")).await.unwrap();
        assert!(text.contains(r#"["127.0.0.1:2070"]"#) && !is_configured, "{text}");
        let (text, is_configured) = client(Some("a:1,b:2"), Some("blue")).await.unwrap();
        assert!(text.contains(r#"["a:1", "b:2"]"#) && is_configured, "{text}");
        assert!(client(Some("a"), None).await.is_err());
    }
}
