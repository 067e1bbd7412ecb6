//! What a lease stores in the information of its holds.
//!
//! Any client can take a lock with such a name, so decoding can fail.

use crate::types::{FencingToken, Info, check_ttl};

const CLOSING: &str = " closing";
const READY: &str = " ready";

/// The information of a home session.
#[derive(Debug, PartialEq, Eq)]
pub struct Home {
    pub ttl_ms: u64,
    /// The lease is being revoked, so no further link becomes ready.
    pub is_closing: bool,
}

impl Home {
    pub fn encode(&self) -> Info {
        encode(self.ttl_ms, self.is_closing.then_some(CLOSING))
    }

    pub fn decode(info: &Info) -> Option<Self> {
        let (ttl_ms, is_closing) = decode(info, CLOSING)?;
        check_ttl(ttl_ms).ok().map(|ttl_ms| Self { ttl_ms, is_closing })
    }
}

/// The information of a link.
#[derive(Debug, PartialEq, Eq)]
pub struct Link {
    /// The token of the linked session.
    pub token: FencingToken,
    /// That session may take locks.
    pub is_ready: bool,
}

impl Link {
    pub fn encode(&self) -> Info {
        encode(self.token.0, self.is_ready.then_some(READY))
    }

    pub fn decode(info: &Info) -> Option<Self> {
        let (token, is_ready) = decode(info, READY)?;
        Some(Self {
            token: FencingToken(token),
            is_ready,
        })
    }
}

fn encode(number: u64, mark: Option<&str>) -> Info {
    Info::new(&format!("{number}{}", mark.unwrap_or_default())).expect("it is short")
}

fn decode(info: &Info, mark: &str) -> Option<(u64, bool)> {
    let text = info.as_str();
    Some((text.trim_end_matches(mark).parse().ok()?, text.ends_with(mark)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_texts_are_pinned() {
        let info = |text| Info::new(text).unwrap();
        for (text, is_closing) in [("7", false), ("7 closing", true)] {
            let home = Home { ttl_ms: 7, is_closing };
            assert_eq!((home.encode(), Home::decode(&info(text))), (info(text), Some(home)));
        }
        for (text, is_ready) in [("7", false), ("7 ready", true)] {
            let link = Link {
                token: FencingToken(7),
                is_ready,
            };
            assert_eq!((link.encode(), Link::decode(&info(text))), (info(text), Some(link)));
        }
        assert_eq!(Home::decode(&info("0")), None);
    }
}
