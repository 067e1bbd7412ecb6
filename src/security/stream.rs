//! A TCP connection, with or without TLS.
//!
//! Connections last for months. So the certificate of the other side is verified again when the files change, and at
//! intervals while `Tls::reload` is called.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

use super::Destination;
use super::tls::{Revision, Tls, explain, refuses_our_certificate};
use crate::limits;

/// The first error of TLS on a connection. The HTTP libraries above it would report only that it was closed.
#[derive(Clone, Default)]
pub struct TlsFailure(Arc<OnceLock<Failure>>);

struct Failure {
    text: String,
    is_refusal: bool,
}

impl TlsFailure {
    pub fn get(&self) -> Option<&String> {
        self.0.get().map(|failure| &failure.text)
    }

    /// Whether the other side has refused our certificate.
    pub fn is_refusal(&self) -> bool {
        self.0.get().is_some_and(|failure| failure.is_refusal)
    }

    /// Keeps an error if it comes from TLS, and returns it in plain words.
    fn record(&self, error: io::Error) -> io::Error {
        let Some(cause) = error.get_ref().and_then(|inner| inner.downcast_ref()) else {
            return error;
        };
        let (text, is_refusal) = (explain(cause), refuses_our_certificate(cause));
        self.0.get_or_init(|| Failure {
            text: text.clone(),
            is_refusal,
        });
        io::Error::new(io::ErrorKind::PermissionDenied, text)
    }
}

pub enum Stream {
    Plain(TcpStream),
    Tls(Box<Secured>),
}

pub struct Secured {
    stream: TlsStream<TcpStream>,
    tls: Tls,
    /// The revision of `tls` with which the other side was verified.
    verified: Revision,
    failure: TlsFailure,
}

trait Io: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Io for T {}

impl Stream {
    /// Opens a connection. `protocol` is the name of a version of HTTP in ALPN.
    pub async fn connect(to: &Destination, tls: Option<Tls>, protocol: &str, failure: TlsFailure) -> io::Result<Self> {
        let socket = to.connect().await?;
        socket.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Self::Plain(socket)) };
        tls.reload_for_connection();
        // Read the revision first, so that a concurrent reload causes another check.
        let verified = tls.revision();
        let configs = tls.configs();
        let connector = TlsConnector::from(Arc::new(configs.client(protocol)));
        let handshake = connector.connect(configs.trust.node_name.clone(), socket);
        let stream = handshake.await.map_err(|error| failure.record(error))?.into();
        Ok(Self::Tls(Box::new(Secured {
            stream,
            tls,
            verified,
            failure,
        })))
    }

    /// Answers the handshake on a new connection. After an error, the caller gets the socket back.
    #[cfg(feature = "node")]
    pub async fn accept(socket: TcpStream, tls: Tls) -> Result<Self, (io::Error, TcpStream)> {
        let (verified, failure) = (tls.revision(), TlsFailure::default());
        let Some((config, verifier)) = tls.configs().server() else {
            return Err((io::Error::other("this node has no certificate"), socket));
        };
        let handshake = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(socket);
        let stream = handshake.into_fallible().await.map_err(|(error, socket)| {
            let error = failure.record(error);
            match verifier.refused_client() {
                Some(client) => (io::Error::new(error.kind(), format!("{error} ({client})")), socket),
                None => (error, socket),
            }
        })?;
        Ok(Self::Tls(Box::new(Secured {
            stream: stream.into(),
            tls,
            verified,
            failure,
        })))
    }

    /// The certificate of the other side.
    #[cfg(feature = "node")]
    pub fn certificate(&self) -> Option<super::Certificate> {
        let Self::Tls(secured) = self else { return None };
        secured
            .tls
            .configs()
            .trust
            .certificate(secured.stream.get_ref().1.peer_certificates()?)
    }

    /// The certificates with which the other side has connected to this node.
    #[cfg(feature = "node")]
    pub fn client_chain(&self) -> Option<super::ClientChain> {
        let Self::Tls(secured) = self else { return None };
        let certificates = secured.stream.get_ref().1.peer_certificates()?.to_vec();
        Some(super::ClientChain::new(
            secured.tls.clone(),
            certificates,
            secured.verified,
        ))
    }

    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(secured) => secured.stream.get_ref().0,
        }
    }

    fn poll_with<T>(&mut self, poll: impl FnOnce(Pin<&mut dyn Io>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let secured = match self {
            Self::Plain(socket) => return poll(Pin::new(socket)),
            Self::Tls(secured) => secured,
        };
        let result = match secured.verify() {
            Ok(()) => ready!(poll(Pin::new(&mut secured.stream))),
            Err(error) => Err(io::Error::other(error)),
        };
        Poll::Ready(result.map_err(|error| secured.failure.record(error)))
    }
}

impl Secured {
    fn verify(&mut self) -> Result<(), rustls::Error> {
        let revision = self.tls.revision();
        let interval = match self.stream {
            // A node opens few connections, but it can accept thousands.
            TlsStream::Client(_) => limits::PEER_CERTIFICATE_CHECK_INTERVAL,
            TlsStream::Server(_) => limits::CERTIFICATE_CHECK_INTERVAL,
        };
        if self.verified.is_outdated_by(revision, interval) {
            let (configs, chain) = (
                self.tls.configs(),
                self.stream.get_ref().1.peer_certificates().unwrap_or_default(),
            );
            match self.stream {
                TlsStream::Client(_) => configs.trust.verify_server(chain)?,
                TlsStream::Server(_) => configs.trust.verify_client(chain)?,
            }
            self.verified = revision;
        }
        Ok(())
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_with(|io| io.poll_read(context, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_with(|io| io.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_with(|io| io.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(|io| io.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(|io| io.poll_shutdown(context))
    }
}
