//! What a lease stores in the information of its holds.
//!
//! Any client can take a lock with such a name, so decoding can fail.

use crate::types::{FencingToken, Info, check_ttl};

const CLOSING: &str = " closing";

/// The information of a home session.
#[derive(Debug, PartialEq, Eq)]
pub struct Home {
    pub ttl_ms: u64,
    /// The lease is being revoked, so no further link becomes ready.
    pub is_closing: bool,
}

impl Home {
    pub fn encode(&self) -> Info {
        let mark = if self.is_closing { CLOSING } else { "" };
        Info::new(&format!("{}{mark}", self.ttl_ms)).expect("it is short")
    }

    pub fn decode(info: &Info) -> Option<Self> {
        let ttl_ms = check_ttl(info.as_str().trim_end_matches(CLOSING).parse().ok()?).ok()?;
        let is_closing = info.as_str().ends_with(CLOSING);
        Some(Self { ttl_ms, is_closing })
    }
}

/// The information of a link that is ready: the token of its session.
pub fn encode_link(token: FencingToken) -> Info {
    Info::new(&token.to_string()).expect("it is short")
}

pub fn decode_link(info: &Info) -> Option<FencingToken> {
    info.as_str().parse().ok().map(FencingToken)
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
        assert_eq!(encode_link(FencingToken(7)), info("7"));
        assert_eq!(decode_link(&info("7")), Some(FencingToken(7)));
        assert_eq!(decode_link(&info("")), None);
        assert_eq!(Home::decode(&info("0")), None);
    }
}
