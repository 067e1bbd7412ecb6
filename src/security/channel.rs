//! Opens an HTTP/2 connection with credentials, for clients and for peers.

use std::error::Error;
use std::io;

use hyper_util::rt::TokioIo;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{self, Endpoint};
use tonic::{Request, Status};

use super::{Credentials, Destination, Stream, TlsFailure, Token};

/// A connection that adds the token to each call.
pub type Channel = InterceptedService<transport::Channel, Bearer>;

#[derive(Clone)]
pub struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// Opens a connection, with the settings that `configure` adds. The error is a text for users. With TLS 1.3, the
/// other side may refuse our certificate after this function returns; `failure` then has the reason.
pub async fn connect(
    to: Destination,
    credentials: &Credentials,
    failure: &TlsFailure,
    configure: impl FnOnce(Endpoint) -> Endpoint,
) -> Result<Channel, String> {
    let token = credentials.token().map_err(|error| error.to_string())?;
    let bearer = Bearer(token.as_ref().map(header_of).transpose()?);
    let exposes_token = token.is_some() && credentials.tls.is_none();
    let endpoint = Endpoint::from(to.uri.clone());
    let target = (to, credentials.tls.clone(), failure.clone());
    let connector = tower::service_fn(move |_| {
        let (to, tls, failure) = target.clone();
        async move {
            let stream = Stream::connect(&to, tls, "h2", failure).await?;
            if exposes_token && !stream.socket().peer_addr()?.ip().is_loopback() {
                return Err(io::Error::other(
                    "a token is not sent to another machine without TLS; set KAPU_TLS_DIR",
                ));
            }
            Ok(TokioIo::new(stream))
        }
    });
    let channel = configure(endpoint).connect_with_connector(connector).await;
    Ok(Channel::new(channel.map_err(|error| describe(&error))?, bearer))
}

fn header_of(token: &Token) -> Result<AsciiMetadataValue, &'static str> {
    let value = AsciiMetadataValue::try_from(format!("Bearer {}", token.secret()));
    let mut value = value.map_err(|_| "the token must be one line of ASCII")?;
    value.set_sensitive(true);
    Ok(value)
}

/// The text of the innermost cause: the outer errors say only "transport error", or contain the cause in debug format.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    match deepest.downcast_ref::<Status>() {
        Some(status) => status.message().to_owned(),
        None => deepest.to_string(),
    }
}
