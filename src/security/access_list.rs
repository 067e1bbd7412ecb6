//! The authenticator of `kapu serve`: a list of identities in TOML.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use ring::digest::{SHA256, digest};
use serde::Deserialize;
use subtle::ConstantTimeEq as _;

use super::{Access, Authenticator, Certificate, Denied, Evidence, Identity, Permission, TOKEN_PREFIX, Token};

/// The only identity of a node without an access file. It has all permissions.
pub const ADMIN: &str = "admin";
const HASH_PREFIX: &str = "sha256:";

type Hash = [u8; 32];

/// The form of a token in an access file. A token has 256 random bits, so it needs no slow hash and no salt.
#[must_use]
pub fn hash_token(token: &Token) -> String {
    format!("{HASH_PREFIX}{}", hex::encode(hash(token)))
}

fn hash(token: &Token) -> Hash {
    let hash = digest(&SHA256, token.secret().as_bytes());
    hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The known identities. The default knows only the certificates of [`ADMIN`] and of nodes.
#[derive(Debug)]
pub struct AccessList {
    known: RwLock<Known>,
    revision: AtomicU64,
    accepts_any_peer: bool,
}

#[derive(Debug, Default, PartialEq)]
struct Known {
    by_name: BTreeMap<String, Arc<Access>>,
    by_token: Vec<(Hash, Arc<Access>)>,
}

/// One table of the file.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Entry {
    tokens: Vec<String>,
    see: Vec<String>,
    r#use: Vec<String>,
    force: Vec<String>,
    admin: bool,
}

impl Default for AccessList {
    fn default() -> Self {
        let admin = Access::unlimited(Identity::new(ADMIN).expect("it is a valid name"));
        let known = Known {
            by_name: [(ADMIN.to_owned(), Arc::new(admin))].into(),
            by_token: Vec::new(),
        };
        Self {
            known: known.into(),
            revision: AtomicU64::default(),
            accepts_any_peer: false,
        }
    }
}

impl AccessList {
    /// A list for nodes without TLS. Each process that reaches their port for peers may do everything.
    #[must_use]
    pub fn accepting_any_peer() -> Self {
        Self {
            accepts_any_peer: true,
            ..Self::default()
        }
    }

    /// Replaces all identities with those in the text of an access file. Returns whether that has changed them.
    ///
    /// # Errors
    /// What is wrong with the text. The identities stay as they were.
    pub fn replace(&self, text: &str) -> Result<bool, String> {
        let new = parse(text)?;
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let is_changed = *known != new;
        if is_changed {
            *known = new;
            self.revision.fetch_add(1, Ordering::Release);
        }
        Ok(is_changed)
    }
}

fn parse(text: &str) -> Result<Known, String> {
    let line_of = |offset| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    if let Some(offset) = text.find(TOKEN_PREFIX) {
        return Err(format!(
            "line {} has a token; replace it with the hash that `kapu token` has printed",
            line_of(offset)
        ));
    }
    // The whole error would quote the line, which may be a secret.
    let describe = |error: toml::de::Error| {
        let line = line_of(error.span().unwrap_or_default().start);
        let advice = match text.lines().nth(line - 1).is_some_and(needs_quotes) {
            true => "; put this name in quotes, such as [\"app.example.com\"]",
            false => "",
        };
        format!("line {line}: {}{advice}", error.message())
    };
    let entries: BTreeMap<String, Entry> = toml::from_str(text).map_err(describe)?;
    if entries.is_empty() || entries.contains_key("") {
        return Err("give at least one identity, each as a table with its name, such as [admin]".to_owned());
    }
    let (mut known, mut hashes) = (Known::default(), BTreeSet::new());
    for (name, entry) in entries {
        let lists = [
            (Permission::See, entry.see),
            (Permission::Use, entry.r#use),
            (Permission::Force, entry.force),
        ];
        let prefixes = lists
            .into_iter()
            .flat_map(|(permission, list)| std::iter::repeat(permission).zip(list));
        let access = Arc::new(Access {
            identity: Identity::new(&name).map_err(|error| format!("{name:?}: {error}"))?,
            prefixes: prefixes.collect(),
            is_admin: entry.admin,
        });
        if let Some((_, prefix)) = access.prefixes.iter().find(|(_, prefix)| prefix.ends_with('*')) {
            return Err(format!(
                "{name:?} has the prefix {prefix:?}; a prefix is not a pattern, so remove the star"
            ));
        }
        for token in entry.tokens {
            let hash = parse_hash(&token)
                .ok_or_else(|| format!("a token of {name:?} is not {HASH_PREFIX} with 64 hexadecimal digits"))?;
            if !hashes.insert(hash) {
                return Err(format!(
                    "a token of {name:?} is in the file twice; give each identity its own"
                ));
            }
            known.by_token.push((hash, Arc::clone(&access)));
        }
        known.by_name.insert(name, access);
    }
    Ok(known)
}

/// Whether this line begins a table whose name is more than one bare key of TOML.
fn needs_quotes(line: &str) -> bool {
    let table = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let is_bare = |character: char| character.is_ascii_alphanumeric() || matches!(character, '-' | '_');
    table.is_some_and(|(name, _)| !name.contains(['"', '\'', '[']) && !name.trim().chars().all(is_bare))
}

fn parse_hash(text: &str) -> Option<Hash> {
    hex::FromHex::from_hex(text.strip_prefix(HASH_PREFIX)?).ok()
}

impl Known {
    /// Compares with all hashes, each in constant time.
    fn find(&self, token: &Token) -> Option<Arc<Access>> {
        let (hash, mut found) = (hash(token), None);
        for (other, access) in &self.by_token {
            if bool::from(hash.ct_eq(other)) {
                found = Some(access);
            }
        }
        // An invalid header becomes an empty token.
        found.filter(|_| !token.secret().is_empty()).cloned()
    }
}

impl Authenticator for AccessList {
    fn client(&self, evidence: &Evidence) -> Result<Arc<Access>, Denied> {
        let unknown = |text: &str| Denied::Unauthenticated(text.to_owned());
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = &evidence.token {
            let reason = match token.secret() {
                "" => "the header Authorization has no token; send `Bearer TOKEN`, or the token as the password",
                _ => "the token is not in the access file of the node",
            };
            return known.find(token).ok_or_else(|| unknown(reason));
        }
        let certificate = evidence.certificate.as_ref();
        let certificate = certificate.ok_or_else(|| {
            unknown("the node requires a client certificate, or the header `Authorization: Bearer TOKEN`")
        })?;
        let name = certificate.common_name().unwrap_or_default();
        if certificate.is_node() {
            // A new node asks for its admission at this port.
            return Ok(Arc::new(Access {
                identity: Identity::new(&name).unwrap_or_default(),
                prefixes: Vec::new(),
                is_admin: true,
            }));
        }
        let access = known.by_name.get(&name).cloned();
        access.ok_or_else(|| {
            unknown(&format!(
                "the certificate has the common name {name:?}, which is not in the access file of the node (--access)"
            ))
        })
    }

    fn peer(&self, evidence: &Evidence) -> Result<(), Denied> {
        match self.accepts_any_peer || evidence.certificate.as_ref().is_some_and(Certificate::is_node) {
            true => Ok(()),
            false => Err(Denied::Unauthenticated(
                "this port requires the certificate of a node".to_owned(),
            )),
        }
    }

    fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn entry(name: &str, token: &str) -> String {
        format!("[{name}]\ntokens = [{:?}]\n", hash_token(&Token::new(token)))
    }

    fn identify(list: &AccessList, header: &'static str) -> Option<String> {
        let access = list.client(&Evidence::new(None, Some(&HeaderValue::from_static(header))));
        Some(access.ok()?.identity.to_string())
    }

    #[test]
    fn a_token_is_a_bearer_token_or_a_password() {
        let list = AccessList::default();
        assert_eq!(
            list.replace(&(entry("a", "one") + &entry("b", "two") + &entry("c", ""))),
            Ok(true)
        );
        for (header, expected) in [
            ("Bearer one", Some("a")),
            ("bearer two", Some("b")),
            ("Basic YTp0d28=", Some("b")),
            ("Bearer on", None),
            ("Bearer ", None),
            ("one", None),
        ] {
            assert_eq!(identify(&list, header).as_deref(), expected, "{header}");
        }
    }

    #[test]
    fn a_wrong_file_changes_nothing_and_shows_no_secret() {
        let list = AccessList::default();
        list.replace(&entry("a", "one")).unwrap();
        for (text, expected) in [
            ("", "at least one"),
            ("[a]\nuses = []", "line 2: unknown field `uses`"),
            ("[a]\nuse = ['x*']", "remove the star"),
            ("['a/b']", "no slash"),
            ("[a]\n[app.example.com]\nuse = []", "put this name in quotes"),
            ("[ann@example]", "put this name in quotes"),
            ("[a]\ntokens = ['hush']", "64 hexadecimal"),
            ("[a]\ntokens = 'kapu_secret_hush'", "line 2 has a token"),
            (&(entry("a", "x") + &entry("b", "x")), "twice"),
        ] {
            let error = list.replace(text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hush"), "{error}");
        }
        assert_eq!((list.replace(&entry("a", "one")), list.revision()), (Ok(false), 1));
    }
}
