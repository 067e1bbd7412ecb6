//! Feeds invalid data to all decoders: none may panic, or use much more memory than the size of its input.
//!
//! `KAPU_FUZZ_CASES` sets the number of inputs for each decoder, and `KAPU_FUZZ_SEED` selects them.
//! `KAPU_FUZZ_ONLY` selects the decoders whose names contain its text. The results for
//! valid data are tested in the modules of the decoders.

mod backup;
mod decoders;
mod security;

use bytes::Bytes;
use kapu::limits;
use kapu::wire::pb;
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};

use decoders::{Decoder, decoders};

/// An invalid input: random bytes, or damaged valid data.
fn hostile(rng: &mut StdRng, good: &[Bytes]) -> Vec<u8> {
    let mut bytes = good[rng.random_range(0..good.len())].to_vec();
    let at = rng.random_range(0..bytes.len());
    match rng.random_range(0..5) {
        0 => {
            bytes.resize(rng.random_range(0..200), 0);
            rng.fill_bytes(&mut bytes);
        }
        1 => {
            for _ in 0..rng.random_range(1..4) {
                let at = rng.random_range(0..bytes.len());
                bytes[at] = rng.random();
            }
        }
        2 => bytes.truncate(at),
        3 => {
            let huge = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f];
            let kept = rng.random_range(0..huge.len());
            bytes.splice(at..=at, huge[kept..].iter().copied());
        }
        _ => {
            let again = bytes[at..].to_vec();
            bytes.splice(rng.random_range(0..at + 1)..at, again);
        }
    }
    bytes
}

/// Decodes the input and checks the memory usage. Prints the input if the decoder panics.
fn decode_within_bounds(decoder: &Decoder, bytes: &[u8]) -> bool {
    let _shown = ShownOnPanic(decoder.name, bytes);
    let (good, taken) = measure(decoder.decode, bytes);
    assert!(
        taken <= decoder.memory_allowed(bytes),
        "{taken} bytes of memory for {} bytes",
        bytes.len()
    );
    good
}

/// The result of a decoder, and its maximum memory usage. Only this thread counts, because other tests run beside it.
fn measure(decode: fn(&[u8]) -> bool, bytes: &[u8]) -> (bool, usize) {
    let mut good = false;
    let memory = allocation_counter::measure(|| good = decode(bytes));
    (good, usize::try_from(memory.bytes_max).expect("a size in memory"))
}

struct ShownOnPanic<'a>(&'static str, &'a [u8]);

impl Drop for ShownOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let start = &self.1[..self.1.len().min(400)];
            eprintln!("{}: {} bytes, starting {start:02x?}", self.0, self.1.len());
        }
    }
}

fn number_from_environment(name: &str, default: u64) -> u64 {
    let given = std::env::var(name).ok();
    given.map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn hostile_bytes_neither_panic_nor_take_unbounded_memory() {
    let cases = number_from_environment("KAPU_FUZZ_CASES", 20_000);
    let seed = number_from_environment("KAPU_FUZZ_SEED", 1);
    let only = std::env::var("KAPU_FUZZ_ONLY").unwrap_or_default();
    for decoder in decoders().into_iter().filter(|decoder| decoder.name.contains(&only)) {
        assert!(decoder.good.iter().all(|good| decode_within_bounds(&decoder, good)));
        let mut rng = StdRng::seed_from_u64(seed);
        let count_good = |_: &u64| decode_within_bounds(&decoder, &hostile(&mut rng, &decoder.good));
        let good = (0..cases).filter(count_good).count() as u64;
        println!("{}: {good} of {cases} decoded, seed {seed}", decoder.name);
        assert!(good > 0 && good < cases, "{}: {good} of {cases} decoded", decoder.name);
    }
}

/// Small fields that need as much memory as possible, repeated up to the maximum length, or that of a frame.
#[test]
fn many_small_fields_take_bounded_memory() {
    for decoder in decoders() {
        for field in 1..=12_u8 {
            let (empty, message) = ([field << 3 | 2, 0], [field << 3 | 2, 2, 0x62, 0]);
            for bomb in [empty.as_slice(), &message] {
                let whole = decoder.input_bytes_max.min(kapu::limits::FRAME_BYTES_MAX) / bomb.len();
                decode_within_bounds(&decoder, &bomb.repeat(whole));
                let good_start = [&decoder.good[0], bomb.repeat(1000).as_slice()].concat();
                decode_within_bounds(&decoder, &good_start);
            }
        }
    }
}

#[test]
fn a_frame_of_tiny_entries_takes_bounded_memory() {
    let entry = pb::Entry {
        term: 1,
        payload: Bytes::new(),
    };
    let append = pb::Append {
        entries: vec![entry; 500_000],
        ..pb::Append::default()
    };
    let message = pb::PartitionMessage {
        term: 1,
        body: Some(pb::partition_message::Body::Append(append)),
        ..pb::PartitionMessage::default()
    };
    let frame = pb::Frame {
        cluster_id: 9,
        from: 1,
        to: 2,
        messages: vec![message],
        ..pb::Frame::default()
    };
    let bytes = frame.encode_to_vec();
    assert!(bytes.len() <= limits::FRAME_BYTES_MAX);
    assert!(decode_within_bounds(&decoders()[0], &bytes), "legal, however odd");
}

/// Negative control: the decoder that prost generates for a frame exceeds the limit of the hand-written one.
#[test]
fn the_measure_sees_a_decoder_that_allocates_too_much() {
    let bomb = [8 << 3 | 2, 0].repeat(100_000);
    let (_, taken) = measure(|bytes| pb::Frame::decode(bytes).is_ok(), &bomb);
    assert!(taken > decoders()[0].memory_allowed(&bomb), "only {taken} bytes");
}

/// Symptom: a test failed at random, with the memory of another test.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test needs a real thread")]
fn the_measure_ignores_other_threads() {
    const LARGE: usize = 1 << 20;
    let (_, taken) = measure(|_| std::thread::spawn(|| vec![0_u8; LARGE]).join().is_ok(), &[]);
    assert!(taken < LARGE, "{taken} bytes");
}

/// Clients in other languages compute it, too.
#[test]
fn the_partition_of_a_name_is_as_documented() {
    let page = include_str!("../../PROTOCOL.md").lines();
    let rows: Vec<Vec<&str>> = page
        .filter(|line| line.starts_with("| `"))
        .map(|line| line.split('|').map(|cell| cell.trim().trim_matches('`')).collect())
        .collect();
    let values = rows.iter().filter(|row| row[2].parse::<u64>().is_ok());
    let check = |row: &Vec<&str>| {
        let partition = kapu::Resource::new(row[1]).unwrap().partition(1000);
        assert_eq!(partition.to_string(), row[3], "{row:?}");
    };
    assert_eq!(values.inspect(|row| check(row)).count(), 3);
}
