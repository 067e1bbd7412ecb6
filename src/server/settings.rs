//! The HTTP settings of a port.

use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto::Builder;

use crate::limits;

/// What differs between the ports. All but the first field are for HTTP/2.
pub struct HttpSettings {
    /// `None` if the port refuses HTTP/1.
    pub http1_head_bytes_max: Option<usize>,
    /// The maximum number of calls in progress on one connection.
    pub calls_max: Option<u32>,
    pub stream_window_bytes: u32,
    pub connection_window_bytes: u32,
    /// A connection gets a ping after this time without data, and is closed after the same time without a reply.
    pub ping_interval: Duration,
}

impl HttpSettings {
    pub(super) fn server(&self) -> Builder<TokioExecutor> {
        let mut server = Builder::new(TokioExecutor::new());
        server
            .http2()
            .timer(TokioTimer::new())
            .max_header_list_size(limits::HEAD_BYTES_MAX)
            .max_concurrent_streams(self.calls_max)
            .initial_stream_window_size(self.stream_window_bytes)
            .initial_connection_window_size(self.connection_window_bytes)
            .keep_alive_interval(self.ping_interval)
            .keep_alive_timeout(self.ping_interval)
            .max_pending_accept_reset_streams(limits::CONNECTION_CANCELLED_CALLS_MAX)
            // h2 counts these resets over the whole life of a connection, so a limit could close a healthy one.
            .max_local_error_reset_streams(None);
        let Some(head_bytes_max) = self.http1_head_bytes_max else {
            return server.http2_only();
        };
        server
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(limits::HTTP1_HEAD_TIME_MAX)
            .max_buf_size(head_bytes_max);
        server
    }
}
