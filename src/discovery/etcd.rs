//! Discovery with etcd as a service registry, through its HTTP API.
//!
//! Each node keeps the key `/kapu/CLUSTER/ADDRESS`, with a lease. So the key of a dead node disappears.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::header::{CONNECTION, HOST};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{BoxFuture, Discovery};
use crate::clock::{Clock as _, SystemClock};
use crate::limits::{DISCOVERED_MAX, REGISTRY_REPLY_BYTES_MAX};
use crate::security::channel::describe;
use crate::security::{Destination, Resolver, Stream, Tls, TlsFailure};

/// The time between two renewals, and the timeout of a call. The lease is three times as long.
const INTERVAL: Duration = Duration::from_secs(4);

/// One server of etcd.
#[derive(Debug)]
pub struct Etcd {
    server: String,
    resolver: Resolver,
    tls: Option<Tls>,
    /// The beginning of the keys, without the last slash.
    folder: String,
}

/// The fields that kapu reads in any of the replies.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Reply {
    #[serde(rename = "ID")]
    lease: String,
    kvs: Vec<Pair>,
}

#[derive(Deserialize)]
struct Pair {
    key: String,
    lease: Option<String>,
}

impl Etcd {
    /// The registry at `host:port`, for the cluster with this name.
    #[must_use]
    pub fn new(server: &str, tls: Option<Tls>, cluster: &str) -> Self {
        Self {
            server: server.to_owned(),
            resolver: Resolver::default(),
            tls,
            folder: format!("/kapu/{cluster}"),
        }
    }

    /// The addresses in the reply to a range request.
    #[doc(hidden)]
    pub fn decode(reply: &[u8]) -> io::Result<Vec<String>> {
        let address = |pair: Pair| {
            let key = BASE64_STANDARD.decode(pair.key).ok()?;
            Some(str::from_utf8(&key).ok()?.rsplit_once('/')?.1.to_owned())
        };
        Ok(parse(reply)?
            .kvs
            .into_iter()
            .filter_map(address)
            .take(DISCOVERED_MAX)
            .collect())
    }

    fn key(&self, end: &str) -> String {
        BASE64_STANDARD.encode(format!("{}{end}", self.folder))
    }

    /// Renews the key, or creates it. A `put` each time would fill the history of etcd.
    async fn keep(&self, server: &Destination, key: &str) -> io::Result<()> {
        let found = parse(&self.call(server, "kv/range", json!({ "key": key })).await?)?;
        if let Some(lease) = found.kvs.into_iter().find_map(|pair| pair.lease) {
            return self
                .call(server, "lease/keepalive", json!({ "ID": lease }))
                .await
                .map(drop);
        }
        let granted = parse(
            &self
                .call(server, "lease/grant", json!({ "TTL": 3 * INTERVAL.as_secs() }))
                .await?,
        )?;
        self.call(server, "kv/put", json!({ "key": key, "lease": granted.lease }))
            .await
            .map(drop)
    }

    async fn call(&self, server: &Destination, path: &str, body: Value) -> io::Result<Bytes> {
        tokio::select! {
            biased;
            reply = self.exchange(server, path, body) => reply.map_err(|error| io::Error::other(describe(&error))),
            () = SystemClock.sleep(INTERVAL) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    async fn exchange(&self, server: &Destination, path: &str, body: Value) -> io::Result<Bytes> {
        let stream = Stream::connect(server, self.tls.clone(), "http/1.1", TlsFailure::default()).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        let request = http::Request::post(format!("/v3/{path}"))
            .header(HOST, &self.server)
            .header(CONNECTION, "close");
        let response = sender.send_request(request.body(body.to_string()).map_err(io::Error::other)?);
        let read = async move {
            let (head, body) = response.await.map_err(io::Error::other)?.into_parts();
            let body = Limited::new(body, REGISTRY_REPLY_BYTES_MAX)
                .collect()
                .await
                .map_err(io::Error::other)?
                .to_bytes();
            drop(sender);
            match head.status.is_success() {
                true => Ok(body),
                false => Err(io::Error::other(format!(
                    "{}: {:.200}",
                    head.status,
                    body.escape_ascii().to_string()
                ))),
            }
        };
        // An error of the connection also fails the response.
        futures_util::future::join(read, connection).await.0
    }
}

fn parse(reply: &[u8]) -> io::Result<Reply> {
    serde_json::from_slice(reply).map_err(|_| io::Error::other("the reply does not come from etcd 3.4 or later"))
}

impl Discovery for Etcd {
    fn find(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        // `0` is the byte after the slash.
        let range =
            json!({ "key": self.key("/"), "range_end": self.key("0"), "limit": DISCOVERED_MAX, "keys_only": true });
        Box::pin(async {
            let server = self.resolver.resolve(&self.server, &SystemClock).await?;
            Self::decode(&self.call(&server, "kv/range", range).await?)
        })
    }

    fn announce<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Infallible>> {
        Box::pin(async move {
            loop {
                // One lookup for all calls, so that the lease also lasts if a lookup takes 5 s.
                let server = self.resolver.resolve(&self.server, &SystemClock).await?;
                self.keep(&server, &self.key(&format!("/{address}"))).await?;
                self.resolver.keep_order(&server);
                SystemClock.sleep(INTERVAL).await;
            }
        })
    }
}
