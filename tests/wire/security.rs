//! The decoders of authentication, of discovery, and of JSON between nodes.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use kapu::discovery::{Etcd, Multicast};
use kapu::env::{Refusal, RefusalReason};
use kapu::limits;
use kapu::lock::{Acquire, Command, Table};
use kapu::machine::Ticket;
use kapu::security::{AccessList, Certificate, Evidence, NODE_NAME_DEFAULT, Token, hash_token};
use kapu::types::{AcquisitionId, ClusterId, Identity, LogTime, NodeId, Owner, Resource};
use kapu::wire::{self, json};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::decoders::Decoder;

const LATE: Duration = Duration::from_secs(1 << 40);
static GROUP: LazyLock<Multicast> = LazyLock::new(|| {
    Multicast::new(
        SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1),
        Ipv4Addr::LOCALHOST,
        "kapu",
        b"key",
    )
});

fn decoder(name: &'static str, memory_per_byte: usize, good: Vec<Bytes>, decode: fn(&[u8]) -> bool) -> Decoder {
    Decoder {
        name,
        decode,
        good,
        memory_per_byte,
        input_bytes_max: limits::REQUEST_BYTES_MAX,
    }
}

pub fn decoders(frames: &[Bytes]) -> Vec<Decoder> {
    let access = format!(
        "[a]\nuse = ['a/']\nadmin = true\ntokens = ['{}']\n",
        hash_token(&Token::new("a"))
    );
    let (command, row) = with_identity();
    vec![
        decoder(
            "security: frame in JSON",
            32,
            frames.iter().cloned().map(json::encode_frame).collect(),
            |bytes| json::decode_frame(bytes).is_ok_and(|frame| wire::decode_frame(&frame).is_ok()),
        ),
        decoder(
            "security: refusal in JSON",
            16,
            vec![json::encode_refusal(&refusal())],
            |bytes| json::decode_refusal(bytes).is_ok(),
        ),
        decoder("security: datagram", 0, vec![GROUP.encode("a:1").into()], |bytes| {
            GROUP
                .decode(bytes)
                .inspect(|address| assert_eq!(*address, "a:1", "it is forged"))
                .is_some()
        }),
        decoder(
            "security: reply of etcd",
            16,
            vec![r#"{"kvs":[{"key":"L2thcHUvay9hOjE=","lease":"7"}]}"#.into()],
            |bytes| Etcd::decode(bytes).is_ok(),
        ),
        decoder(
            "security: authorization",
            4,
            vec!["Bearer abc".into(), "Basic YTp0d28=".into()],
            |bytes| {
                let token = Evidence::new(None, HeaderValue::from_bytes(bytes).ok().as_ref()).token;
                token.is_some_and(|token| !token.secret().is_empty())
            },
        ),
        // Only operators write this file. The smallest table takes some kilobytes.
        decoder("security: access file", 2048, vec![access.into()], |bytes| {
            str::from_utf8(bytes).is_ok_and(|text| AccessList::default().replace(text).is_ok())
        }),
        decoder("security: certificate", 32, vec![certificate()], |bytes| {
            let certificate = Certificate::new(bytes, NODE_NAME_DEFAULT);
            certificate
                .common_name()
                .and_then(|_| certificate.expiry_warning(LATE))
                .is_some()
                && certificate.is_node()
        }),
        decoder("security: command with an identity", 32, vec![command], |bytes| {
            wire::decode_logged(bytes).is_ok()
        }),
        decoder("security: row with an identity", 128, vec![row], |bytes| {
            let mut table = Table::default();
            table
                .restore(b"c", &[1; 9])
                .and_then(|()| table.restore(b"la\0\0\0\0", bytes))
                .is_ok()
        }),
    ]
}

fn certificate() -> Bytes {
    let certificate = CertificateDer::from_pem_slice(include_bytes!("node.crt")).expect("it is PEM");
    // The parser builds its tables at the first call.
    let _ = Certificate::new(&certificate, NODE_NAME_DEFAULT).expiry_warning(LATE);
    certificate.to_vec().into()
}

fn refusal() -> Refusal {
    Refusal {
        by: NodeId(1),
        cluster: ClusterId(2),
        client_address: "a:1".to_owned(),
        sender: NodeId(3),
        reason: RefusalReason::Removed,
    }
}

fn with_identity() -> (Bytes, Bytes) {
    let owner = Identity::new("billing")
        .and_then(|identity| Owner::of(&identity, b"x"))
        .expect("it is valid");
    let command = Command::Lock(Acquire::new(
        Resource::new("a").expect("it is valid"),
        owner,
        9,
        AcquisitionId(1),
    ));
    let mut table = Table::default();
    table.apply(LogTime(0), Ticket::default(), &command);
    let row = table
        .take_changes()
        .into_iter()
        .find(|row| row.key.starts_with(b"l"))
        .and_then(|row| row.value);
    (wire::encode_command(&command), row.expect("the lock is held"))
}
