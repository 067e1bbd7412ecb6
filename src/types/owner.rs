//! Who holds a lock: the owner that a client chooses, and the identity that it has proved.

use std::fmt;
use std::sync::Arc;

use super::InvalidInput;
use crate::limits;

/// The name of an authenticated client. It is empty in a cluster without authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity(Option<Arc<str>>);

impl Identity {
    /// Validates a name.
    ///
    /// # Errors
    /// [`InvalidInput`] if it is too long, or has a slash or a control character.
    pub fn new(name: &str) -> Result<Self, InvalidInput> {
        if name.len() > limits::IDENTITY_BYTES_MAX || name.contains(|c: char| c == '/' || c.is_control()) {
            return Err(InvalidInput::BadIdentity);
        }
        Ok(Self((!name.is_empty()).then(|| name.into())))
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The owner of a lock: 1 to [`limits::OWNER_BYTES_MAX`] bytes. They must be UTF-8, except for Kahuna's clients.
/// By default, clients use a new one for each acquisition.
///
/// These bytes are not secret. So a node adds the identity of the client, and owners of two identities are never equal.
/// The owner of a guard has no identity. To find out whether a holder is yours, compare the fencing tokens.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(
    /// The bytes, the identity, and one byte with the length of the identity. There are millions of owners, so each has
    /// only one allocation.
    Arc<[u8]>,
);

impl Owner {
    /// Validates an owner.
    ///
    /// # Errors
    /// [`InvalidInput`] if it is empty or too long.
    pub fn new(bytes: &[u8]) -> Result<Self, InvalidInput> {
        Self::of(&Identity::default(), bytes)
    }

    /// As [`Owner::new`], with an identity.
    #[doc(hidden)]
    pub fn of(identity: &Identity, bytes: &[u8]) -> Result<Self, InvalidInput> {
        let identity = identity.as_str().as_bytes();
        let length = u8::try_from(identity.len()).expect("an identity is short");
        match bytes.len() {
            0 => Err(InvalidInput::EmptyOwner),
            n if n > limits::OWNER_BYTES_MAX => Err(InvalidInput::LongOwner(n)),
            n => {
                let mut all = [length; limits::OWNER_BYTES_MAX + limits::IDENTITY_BYTES_MAX + 1];
                all[..n].copy_from_slice(bytes);
                all[n..n + identity.len()].copy_from_slice(identity);
                Ok(Self(all[..=n + identity.len()].into()))
            }
        }
    }

    /// The bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.parts().0
    }

    /// The name of the identity. Only the owner of a `Holder` has one, in a cluster with authentication.
    #[must_use]
    pub fn identity(&self) -> &str {
        match self.parts().1 {
            [] => "",
            name => str::from_utf8(name).expect("an identity is a text"),
        }
    }

    /// The length of the bytes and the identity together.
    pub(crate) fn size(&self) -> usize {
        self.0.len() - 1
    }

    fn parts(&self) -> (&[u8], &[u8]) {
        let (length, rest) = self.0.split_last().expect("it is never empty");
        rest.split_at(rest.len() - usize::from(*length))
    }
}

/// Displays the bytes as text if they are printable UTF-8, and otherwise in hexadecimal.
impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match str::from_utf8(self.as_bytes()) {
            Ok(text) if !text.chars().any(char::is_control) => f.write_str(text),
            _ => self.as_bytes().iter().try_for_each(|byte| write!(f, "{byte:02x}")),
        }
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.identity() {
            "" => write!(f, "Owner({self})"),
            identity => write!(f, "Owner({self} of {identity})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_choice_of_bytes_gives_the_owner_of_another_identity() {
        let owner = |identity, bytes| Owner::of(&Identity::new(identity).unwrap(), bytes).unwrap();
        for other in [
            owner("", b"x"),
            owner("b", b"xa"),
            owner("", b"xab\x02"),
            owner("ac", b"x"),
        ] {
            assert_ne!(owner("ab", b"x"), other);
        }
        let (name, bytes) = ("n".repeat(limits::IDENTITY_BYTES_MAX), [7; limits::OWNER_BYTES_MAX]);
        let longest = owner(&name, &bytes);
        assert_eq!((longest.identity(), longest.as_bytes()), (&name[..], &bytes[..]));
        for bad in [&format!("{name}n"), "a/b", "a\n"] {
            assert_eq!(Identity::new(bad), Err(InvalidInput::BadIdentity));
        }
    }
}
