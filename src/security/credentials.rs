//! What a client or a node presents when it connects.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{FileError, NODE_NAME_DEFAULT, Tls, file};

/// The beginning of the tokens that kapu creates, so that scanners for secrets find them.
pub const TOKEN_PREFIX: &str = "kapu_secret_";
/// The environment variable with the token of a client.
pub const TOKEN_VARIABLE: &str = "KAPU_TOKEN";

/// A bearer token. `Debug` does not show it.
#[derive(Clone)]
pub struct Token(Arc<str>);

impl Token {
    /// A token with this text, without the white space around it.
    #[must_use]
    pub fn new(secret: &str) -> Self {
        Self(secret.trim().into())
    }

    /// The text.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// Certificates and a token; by default, neither. A client reads their files again for each new connection.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    pub(crate) tls: Option<Tls>,
    token: Option<TokenSource>,
}

#[derive(Clone, Debug)]
enum TokenSource {
    Given(Token),
    File(PathBuf),
}

impl Credentials {
    /// The credentials in the variables `KAPU_TLS_DIR`, `KAPU_TLS_NODE_NAME`, and `KAPU_TOKEN_FILE` or `KAPU_TOKEN`.
    ///
    /// # Errors
    /// [`FileError`] if a file cannot be used.
    pub fn from_env() -> Result<Self, FileError> {
        let path = |name| variable(name).map(PathBuf::from);
        Self::of_settings(
            path("KAPU_TLS_DIR").as_deref(),
            variable("KAPU_TLS_NODE_NAME").as_deref(),
            path("KAPU_TOKEN_FILE").as_deref(),
        )
    }

    /// The same with the values of flags. The token itself has no flag, because all users can read the process list.
    pub(crate) fn of_settings(
        tls_dir: Option<&Path>,
        node_name: Option<&str>,
        token_file: Option<&Path>,
    ) -> Result<Self, FileError> {
        let tls = tls_dir
            .map(|folder| Tls::load(folder, node_name.unwrap_or(NODE_NAME_DEFAULT)))
            .transpose()?;
        let token = variable(TOKEN_VARIABLE).map(|text| TokenSource::Given(Token::new(&text)));
        match token_file {
            Some(path) => Self { tls, token }.with_token_file(path),
            None => Ok(Self { tls, token }),
        }
    }

    /// Connects with TLS.
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Sends this token. Without TLS, it is sent only to this machine.
    #[must_use]
    pub fn with_token(self, token: Token) -> Self {
        Self {
            token: Some(TokenSource::Given(token)),
            ..self
        }
    }

    /// Sends the token in this file.
    ///
    /// # Errors
    /// [`FileError`] if it cannot be read, or is empty.
    pub fn with_token_file(self, path: &Path) -> Result<Self, FileError> {
        if path.to_string_lossy().starts_with(TOKEN_PREFIX) {
            return Err(FileError::new(
                "the name of the token file".as_ref(),
                "it is a token; give that in KAPU_TOKEN",
            ));
        }
        read_token(path)?;
        Ok(Self {
            token: Some(TokenSource::File(path.to_owned())),
            ..self
        })
    }

    pub(super) fn token(&self) -> Result<Option<Token>, FileError> {
        Ok(match &self.token {
            None => None,
            Some(TokenSource::Given(token)) => Some(token.clone()),
            Some(TokenSource::File(path)) => Some(read_token(path)?),
        })
    }
}

/// The file may be empty for a moment while it is replaced. Nodes would refuse that, and the client would give up.
fn read_token(path: &Path) -> Result<Token, FileError> {
    let token = Token::new(&file::read(path)?);
    match token.secret() {
        "" => Err(FileError::new(path, "it is empty, but must contain a token")),
        _ => Ok(token),
    }
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}
