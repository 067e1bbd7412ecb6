//! What a lease stores in the information of its holds.
//!
//! Any client can take a lock with such a name, so decoding can fail. Each text must fit into
//! [`crate::limits::SESSION_INFO_BYTES_RESERVED`].

use crate::types::{FencingToken, Info, check_ttl};

/// One byte, so that it never needs more memory than the ttl. A node at its memory limit can then still revoke a lease.
const CLOSING: &str = "-";

/// The information of a home session.
#[derive(Debug, PartialEq, Eq)]
pub enum LeaseState {
    Open {
        ttl_ms: u64,
    },
    /// The lease is being revoked, so no further link becomes ready.
    Closing,
}

impl LeaseState {
    pub fn encode(&self) -> Info {
        let info = match self {
            Self::Open { ttl_ms } => Info::new(&ttl_ms.to_string()),
            Self::Closing => Info::new(CLOSING),
        };
        info.expect("it is short")
    }

    pub fn decode(info: &Info) -> Option<Self> {
        match info.as_str() {
            CLOSING => Some(Self::Closing),
            // Earlier versions have stored this.
            text if text.ends_with(" closing") => Some(Self::Closing),
            text => check_ttl(text.parse().ok()?).ok().map(|ttl_ms| Self::Open { ttl_ms }),
        }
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
        for (text, state) in [("7", LeaseState::Open { ttl_ms: 7 }), ("-", LeaseState::Closing)] {
            assert_eq!(
                (state.encode(), LeaseState::decode(&info(text))),
                (info(text), Some(state))
            );
        }
        assert_eq!(LeaseState::decode(&info("7 closing")), Some(LeaseState::Closing));
        assert_eq!(encode_link(FencingToken(7)), info("7"));
        assert!(encode_link(FencingToken(u64::MAX)).as_str().len() <= crate::limits::SESSION_INFO_BYTES_RESERVED);
        assert_eq!(decode_link(&info("7")), Some(FencingToken(7)));
        assert_eq!(decode_link(&info("")), None);
        assert_eq!(LeaseState::decode(&info("0")), None);
    }
}
