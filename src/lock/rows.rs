//! The rows in which a lock table is saved.
//!
//! There is one row for the grant counter, one for each hold and one for each waiter. The format is written by
//! hand, because newer versions of the program must read these bytes. The decoder is strict: it accepts a row only if a
//! table could have written exactly these bytes, and otherwise returns the reason. It does not check rows against each
//! other; [`super::Table::restore`] does.
//!
//! ```text
//! key 'c'              value  version u8 = 1, last token u64
//!                      value  version u8 = 2, last token u64, no grants before u64 (log time in ms)
//! key 'l' name slot    value  version u8 = 4, token u64, acquisition u64, since u64, lease end u64, permits u32,
//!                             delay u32 in ms, flags u8 (1 confirmed, 2 lost), length of the owner u16, owner,
//!                             information: the rest
//! key 'w' turn         value  version u8 = 3, acquisition u64, lease end u64, permits u32, delay u32 in ms,
//!                             length of the name u16, name, length of the owner u16, owner, information: the rest
//! ```
//!
//! If the owner has an identity, 128 is added to the version, and the length of the identity u16 and the identity
//! follow the owner.
//!
//! Version 1 of the counter is used for a table that never succeeded another one (see [`super::succession`]).
//!
//! Numbers are little-endian, except the slot, a u32, and the turn, a u64, whose bytes must sort like the numbers. The
//! keys sort in this order, so the counter is restored first and the waiters last.

use bytes::Bytes;

use super::holds::{Hold, Slot};
use super::waiters::{Turn, Waiter, WaitingRequest};
use crate::machine::{RestoreError, Row};
use crate::types::{
    AcquisitionId, FencingToken, Identity, Info, LogTime, Owner, Permits, Resource, check_lock_delay, check_permits,
};

const COUNTER_KEY: &[u8] = b"c";
const LOCK_KEY_PREFIX: u8 = b'l';
const WAITER_KEY_PREFIX: u8 = b'w';
const COUNTER_VERSION: u8 = 1;
const COUNTER_VERSION_WITH_PAUSE: u8 = 2;
const HOLD_VERSION: u8 = 4;
const WAITER_VERSION: u8 = 3;
const WITH_IDENTITY: u8 = 128;

/// A decoded row.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Saved {
    /// The last token that was granted, and the log time before which no free lock is granted.
    Counter(FencingToken, LogTime),
    /// A hold.
    Hold(Resource, Hold),
    /// A waiter.
    Waiter(Turn, Waiter),
}

/// The row of the grant counter.
pub(super) fn encode_counter(last_token: FencingToken, paused_until: LogTime) -> Row {
    let has_pause = paused_until != LogTime::default();
    let mut value = vec![match has_pause {
        true => COUNTER_VERSION_WITH_PAUSE,
        false => COUNTER_VERSION,
    }];
    value.extend(last_token.0.to_le_bytes());
    if has_pause {
        value.extend(paused_until.0.to_le_bytes());
    }
    row(Bytes::from_static(COUNTER_KEY), value)
}

/// The row of a hold.
pub(super) fn encode_hold(resource: &Resource, hold: &Hold) -> Row {
    let (owner, info) = (&hold.owner, hold.info.as_str().as_bytes());
    let mut value = Vec::with_capacity(1 + 4 * 8 + 2 * 4 + 1 + 2 + owner.size() + 2 + info.len());
    value.push(HOLD_VERSION);
    value.extend(hold.fencing_token.0.to_le_bytes());
    value.extend(hold.acquisition.0.to_le_bytes());
    value.extend(hold.since.0.to_le_bytes());
    value.extend(hold.lease_end.0.to_le_bytes());
    value.extend(hold.permits.0.to_le_bytes());
    value.extend(hold.lock_delay_ms.to_le_bytes());
    value.push(u8::from(hold.is_confirmed) | u8::from(hold.is_lost) << 1);
    put_owner(&mut value, owner);
    value.extend(info);
    row(hold_key(resource, hold.slot), value)
}

/// The row of a waiter.
pub(super) fn encode_waiter(turn: Turn, waiter: &Waiter) -> Row {
    let (name, owner) = (waiter.resource.as_str().as_bytes(), &waiter.owner);
    let info = waiter.info.as_str().as_bytes();
    let mut value = Vec::with_capacity(1 + 2 * 8 + 2 * 4 + 2 * 2 + name.len() + owner.size() + 2 + info.len());
    value.push(WAITER_VERSION);
    value.extend(waiter.acquisition.0.to_le_bytes());
    value.extend(waiter.lease_end.0.to_le_bytes());
    value.extend(waiter.permits.0.to_le_bytes());
    value.extend(waiter.lock_delay_ms.to_le_bytes());
    put_short(&mut value, name);
    put_owner(&mut value, owner);
    value.extend(info);
    row(waiter_key(turn), value)
}

/// The deletion of the row of a hold that has ended.
pub(super) fn encode_ended(resource: &Resource, slot: Slot) -> Row {
    let (key, value) = (hold_key(resource, slot), None);
    Row { key, value }
}

/// The deletion of the row of a waiter that has left.
pub(super) fn encode_left(turn: Turn) -> Row {
    let (key, value) = (waiter_key(turn), None);
    Row { key, value }
}

fn row(key: Bytes, value: Vec<u8>) -> Row {
    let value = Some(value.into());
    Row { key, value }
}

fn waiter_key(turn: Turn) -> Bytes {
    [&[WAITER_KEY_PREFIX][..], &turn.0.to_be_bytes()].concat().into()
}

fn hold_key(resource: &Resource, slot: Slot) -> Bytes {
    let name = resource.as_str().as_bytes();
    [&[LOCK_KEY_PREFIX][..], name, &slot.to_be_bytes()].concat().into()
}

fn put_owner(value: &mut Vec<u8>, owner: &Owner) {
    put_short(value, owner.as_bytes());
    if !owner.identity().is_empty() {
        value[0] |= WITH_IDENTITY;
        put_short(value, owner.identity().as_bytes());
    }
}

/// Adds a text or an owner with its length.
fn put_short(value: &mut Vec<u8>, bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).expect("names and owners have at most 1,024 bytes");
    value.extend(length.to_le_bytes());
    value.extend(bytes);
}

/// Decodes one row.
///
/// # Errors
/// If no function of this module could have written the row.
pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Saved, RestoreError> {
    let Some((&version, value)) = value.split_first() else {
        return refuse("the value is empty");
    };
    let plain = version & !WITH_IDENTITY;
    match (key.split_first(), version) {
        (Some((&LOCK_KEY_PREFIX, key)), _) if plain == HOLD_VERSION => decode_hold(key, version, value),
        (Some((&WAITER_KEY_PREFIX, turn)), _) if plain == WAITER_VERSION => decode_waiter(turn, version, value),
        (Some((b'c', [])), COUNTER_VERSION | COUNTER_VERSION_WITH_PAUSE) => decode_counter(version, value),
        (Some((&LOCK_KEY_PREFIX | &WAITER_KEY_PREFIX, _) | (b'c', [])), _) => refuse(format!(
            "the row has the version {version}, which this version of kapu does not support"
        )),
        _ => refuse(format!("unknown row key \"{}\"", key.escape_ascii())),
    }
}

fn decode_counter(version: u8, value: &[u8]) -> Result<Saved, RestoreError> {
    let (token, value) = take_token(value)?;
    let (paused_until, rest) = match version {
        COUNTER_VERSION => (0, value),
        _ => match take_u64(value)? {
            (0, _) => return refuse("the grant counter has the version with a pause, but the pause is zero"),
            taken => taken,
        },
    };
    match rest {
        [] => Ok(Saved::Counter(token, LogTime(paused_until))),
        _ => refuse("the grant counter has bytes after its end"),
    }
}

fn decode_hold(key: &[u8], version: u8, value: &[u8]) -> Result<Saved, RestoreError> {
    let Some((name, slot)) = key.split_last_chunk() else {
        return refuse("the key of a lock has no slot");
    };
    let (fencing_token, value) = take_token(value)?;
    let (acquisition, value) = take_u64(value)?;
    let (since, value) = take_u64(value)?;
    let (lease_end, value) = take_u64(value)?;
    let (permits, value) = take_permits(value)?;
    let (lock_delay_ms, value) = take_delay(value)?;
    let (flags, value) = match value {
        [flags @ 0..=3, rest @ ..] => (*flags, rest),
        _ => return refuse("the flags of the hold are missing or not known"),
    };
    let (owner, info) = take_owner(version, value)?;
    let hold = Hold {
        slot: Slot::from_be_bytes(*slot),
        owner,
        acquisition: AcquisitionId(acquisition),
        fencing_token,
        since: LogTime(since),
        lease_end: LogTime(lease_end),
        permits,
        info: Info::new(text(info)?).or_else(refuse)?,
        lock_delay_ms,
        is_confirmed: flags & 1 == 1,
        is_lost: flags & 2 == 2,
    };
    let resource = Resource::new(text(name)?).or_else(refuse)?;
    Ok(Saved::Hold(resource, hold))
}

fn decode_waiter(turn: &[u8], version: u8, value: &[u8]) -> Result<Saved, RestoreError> {
    let Ok(turn) = turn.try_into().map(u64::from_be_bytes) else {
        return refuse("the turn of a waiter has not 8 bytes");
    };
    let (acquisition, value) = take_u64(value)?;
    let (lease_end, value) = take_u64(value)?;
    let (permits, value) = take_permits(value)?;
    let (lock_delay_ms, value) = take_delay(value)?;
    let (name, value) = take_short(value)?;
    let (owner, info) = take_owner(version, value)?;
    let waiter = Waiter {
        resource: Resource::new(text(name)?).or_else(refuse)?,
        owner,
        acquisition: AcquisitionId(acquisition),
        lease_end: LogTime(lease_end),
        permits,
        info: Info::new(text(info)?).or_else(refuse)?,
        lock_delay_ms,
        request: WaitingRequest::default(),
    };
    Ok(Saved::Waiter(Turn(turn), waiter))
}

fn text(bytes: &[u8]) -> Result<&str, RestoreError> {
    std::str::from_utf8(bytes).or_else(|_| refuse(format!("the text \"{}\" is not UTF-8", bytes.escape_ascii())))
}

fn take_owner(version: u8, bytes: &[u8]) -> Result<(Owner, &[u8]), RestoreError> {
    let (owner, rest) = take_short(bytes)?;
    let (identity, rest) = match version & WITH_IDENTITY {
        0 => (Identity::default(), rest),
        _ => match take_short(rest)? {
            ([], _) => return refuse("the row has the version with an identity, but the identity is empty"),
            (name, rest) => (Identity::new(text(name)?).or_else(refuse)?, rest),
        },
    };
    Ok((Owner::of(&identity, owner).or_else(refuse)?, rest))
}

fn take_permits(bytes: &[u8]) -> Result<(Permits, &[u8]), RestoreError> {
    match take_u32(bytes)? {
        (0, _) => refuse("the number of permits is zero"),
        (permits, rest) => Ok((check_permits(permits).or_else(refuse)?, rest)),
    }
}

fn take_delay(bytes: &[u8]) -> Result<(u32, &[u8]), RestoreError> {
    let (delay_ms, rest) = take_u32(bytes)?;
    Ok((check_lock_delay(delay_ms).or_else(refuse)?, rest))
}

fn take_short(bytes: &[u8]) -> Result<(&[u8], &[u8]), RestoreError> {
    let parts = bytes
        .split_first_chunk()
        .and_then(|(length, rest)| rest.split_at_checked(u16::from_le_bytes(*length).into()));
    parts.map_or_else(|| refuse("the value is too short"), Ok)
}

fn take_token(bytes: &[u8]) -> Result<(FencingToken, &[u8]), RestoreError> {
    match take_u64(bytes)? {
        (0, _) => refuse("the fencing token is zero"),
        (token, rest) => Ok((FencingToken(token), rest)),
    }
}

fn take_u32(bytes: &[u8]) -> Result<(u32, &[u8]), RestoreError> {
    match bytes.split_first_chunk() {
        Some((number, rest)) => Ok((u32::from_le_bytes(*number), rest)),
        None => refuse("the value is too short"),
    }
}

fn take_u64(bytes: &[u8]) -> Result<(u64, &[u8]), RestoreError> {
    match bytes.split_first_chunk() {
        Some((number, rest)) => Ok((u64::from_le_bytes(*number), rest)),
        None => refuse("the value is too short"),
    }
}

fn refuse<T>(reason: impl ToString) -> Result<T, RestoreError> {
    Err(RestoreError(reason.to_string()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::limits::{INFO_BYTES_MAX, LOCK_DELAY_MS_MAX, OWNER_BYTES_MAX, PERMITS_MAX, RESOURCE_BYTES_MAX};

    fn hold(owner: &[u8], info: &str) -> Hold {
        Hold {
            slot: 9,
            owner: Owner::new(owner).unwrap(),
            acquisition: AcquisitionId(u64::MAX),
            fencing_token: FencingToken(7),
            since: LogTime(3),
            lease_end: LogTime(u64::MAX),
            permits: Permits(PERMITS_MAX),
            info: Info::new(info).unwrap(),
            lock_delay_ms: LOCK_DELAY_MS_MAX,
            is_confirmed: true,
            is_lost: info.is_empty(),
        }
    }

    fn decode_row(row: &Row) -> Result<Saved, RestoreError> {
        decode(&row.key, row.value.as_ref().unwrap())
    }

    #[test]
    fn rows_at_the_limits_are_read_back() {
        let limits = (RESOURCE_BYTES_MAX, OWNER_BYTES_MAX, INFO_BYTES_MAX);
        for (name, owner, info) in [(1, 1, 0), limits] {
            let resource = Resource::new(&"n".repeat(name)).unwrap();
            let hold = hold(&vec![0xff; owner], &"i".repeat(info));
            let row = encode_hold(&resource, &hold);
            assert_eq!(decode_row(&row), Ok(Saved::Hold(resource.clone(), hold)));
        }
        let token = FencingToken(u64::MAX);
        for paused_until in [LogTime(0), LogTime(u64::MAX)] {
            let row = encode_counter(token, paused_until);
            assert_eq!(decode_row(&row), Ok(Saved::Counter(token, paused_until)));
        }
    }

    #[test]
    fn names_and_owners_over_the_limits_are_refused() {
        let value = encode_hold(&Resource::new("a").unwrap(), &hold(b"o", ""))
            .value
            .unwrap();
        let key = |name: &[u8]| [b"l", name, &[0; 4]].concat();
        assert!(decode(&key(b"a"), &value).is_ok());
        for name in [&b""[..], b"\xff", &[b'n'; RESOURCE_BYTES_MAX + 1]] {
            assert!(decode(&key(name), &value).is_err());
        }
        assert!(decode(b"la", &value).is_err(), "no slot");
        let long_info = [&value[..], &[b'i'; INFO_BYTES_MAX + 1]].concat();
        assert!(decode(&key(b"a"), &long_info).is_err());
    }

    #[test]
    fn a_row_that_lost_its_tail_is_refused() {
        let hold_row = encode_hold(&Resource::new("a").unwrap(), &hold(b"o", ""));
        for row in [encode_counter(FencingToken(9), LogTime(7)), hold_row] {
            let value = row.value.unwrap();
            for len in 0..value.len() {
                assert!(decode(&row.key, &value[..len]).is_err(), "{len} bytes of {:?}", row.key);
            }
        }
    }

    #[test]
    fn a_longer_counter_an_unknown_key_and_a_newer_version_are_refused() {
        let value = encode_counter(FencingToken(9), LogTime(0)).value.unwrap();
        assert!(decode(b"c", &[&value[..], &[0]].concat()).is_err());
        assert!(decode(b"", &value).is_err());
        assert!(decode(b"cc", &value).is_err());
        assert!(decode(b"x", &value).is_err());
        assert!(decode(b"c", &[&[COUNTER_VERSION_WITH_PAUSE + 1], &value[1..]].concat()).is_err());
        assert!(decode(b"c", &[COUNTER_VERSION, 0, 0, 0, 0, 0, 0, 0, 0]).is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 4_000, failure_persistence: None, ..ProptestConfig::default() })]

        /// If arbitrary bytes are accepted, encoding the result returns the same bytes: there is only one encoding of a
        /// row.
        #[test]
        fn any_bytes_are_read_back_exactly_or_refused(
            key in prop_oneof![Just(b"c".to_vec()), "l[a-z]{4,7}".prop_map(String::into_bytes), "w[a-z]{7,9}".prop_map(String::into_bytes), any::<Vec<u8>>()],
            version in prop_oneof![6 => 1..=4_u8, 1 => any::<u8>()],
            tail in prop::collection::vec(prop_oneof![4 => 0..2_u8, 1 => any::<u8>()], 0..60),
        ) {
            let value = [&[version], &tail[..]].concat();
            let row = match decode(&key, &value) {
                Ok(Saved::Counter(token, paused_until)) => encode_counter(token, paused_until),
                Ok(Saved::Hold(resource, hold)) => encode_hold(&resource, &hold),
                Ok(Saved::Waiter(turn, waiter)) => encode_waiter(turn, &waiter),
                Err(_) => return Ok(()),
            };
            prop_assert_eq!((&row.key[..], &row.value.unwrap()[..]), (&key[..], &value[..]));
        }
    }
}
