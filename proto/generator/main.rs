//! Generates the Rust code of the protobuf files. `cargo run -p kapu-proto-generator` writes it.
//!
//! The generated code is checked in, so a build of kapu needs neither a compiler for protobuf nor the crates that this
//! program uses. This package does not depend on kapu: it also works while kapu does not compile.

#![expect(clippy::disallowed_methods, reason = "this is a tool for developers")]

use std::error::Error;
use std::fs;
use std::path::Path;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PUBLIC: [&str; 2] = ["kapu/v1/lock.proto", "kapu/v1/cluster.proto"];
const INTERNAL: [&str; 3] = ["kapu/v1/raft.proto", "kapu/v1/log.proto", "kapu/v1/map.proto"];
/// The protocols of other products. kapu needs only their servers.
const FOREIGN: [&str; 5] = [
    "kahuna/locker.proto",
    "etcd/lease.proto",
    "etcd/lock.proto",
    "etcd/election.proto",
    "etcd/cluster.proto",
];
const ETCD_PACKAGES: [&str; 4] = ["mvccpb", "etcdserverpb", "v3lockpb", "v3electionpb"];

/// These are rarely present, and would make each reply three times as large.
const BOXED: [&str; 3] = ["kept_alive", "listed", "watched"];

/// The messages between nodes, which also have a form in JSON, and their fields with bytes.
const JSON: &str = "Frame Greeting Refusal PartitionMessage Position PreVote PreVoteResponse Vote VoteResponse Append \
    Entry AppendResponse AppendRejected Heartbeat HeartbeatResponse TimeoutNow Snapshot SnapshotRequest SnapshotRows \
    SnapshotRow SnapshotEnd SnapshotWanted VacateRequest Removed NodeHeartbeat MovedNode";
const JSON_BYTES: &str =
    "Entry.payload SnapshotRequest.after SnapshotRows.after SnapshotRow.key SnapshotRow.value SnapshotEnd.membership";
/// Frames of earlier versions do not have these fields.
const JSON_ADDED: &str = "Heartbeat.held_by_all SnapshotRequest.bytes_max";

fn main() -> Result<()> {
    for (path, content) in generate()? {
        fs::write(proto().join(path), content)?;
    }
    Ok(())
}

/// The folder of the protobuf files.
fn proto() -> &'static Path {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.parent().expect("this package is in the folder proto")
}

/// The paths and the contents of all generated files.
fn generate() -> Result<[(&'static str, Vec<u8>); 4]> {
    let folder = tempfile::tempdir()?;
    let builder = || tonic_prost_build::configure().bytes(".").out_dir(folder.path());
    let own = BOXED.into_iter().fold(builder(), |builder, field| {
        builder.boxed(format!(".kapu.v1.LockReply.{field}"))
    });
    with_json(own).compile_fds(protox::compile(PUBLIC.iter().chain(&INTERNAL), [proto()])?)?;
    builder()
        .build_client(false)
        .codec_path("crate::api::grpc_routes::SmallCodec")
        .compile_fds(protox::compile(FOREIGN, [proto()])?)?;
    let code = |package: &str| fs::read_to_string(folder.path().join(format!("{package}.rs")));
    let mut etcd = String::new();
    for package in ETCD_PACKAGES {
        etcd += &format!("pub mod {package} {{\n{}}}\n", code(package)?);
    }
    Ok([
        ("kapu/v1/generated.rs", code("kapu.v1")?.into()),
        ("kahuna/generated.rs", code("_")?.into()),
        ("etcd/generated.rs", etcd.into()),
        ("generated.binpb", descriptors()?),
    ])
}

fn with_json(mut builder: tonic_prost_build::Builder) -> tonic_prost_build::Builder {
    let for_nodes = |attribute| format!("#[cfg_attr(feature = \"node\", {attribute})]");
    for message in JSON.split(' ') {
        let derive = "derive(serde::Serialize, serde::Deserialize), serde(rename_all = \"snake_case\")";
        builder = builder.type_attribute(format!(".kapu.v1.{message}"), for_nodes(derive));
    }
    for field in JSON_BYTES.split(' ') {
        builder = builder.field_attribute(
            format!(".kapu.v1.{field}"),
            for_nodes("serde(with = \"super::json::text\")"),
        );
    }
    for field in JSON_ADDED.split(' ') {
        builder = builder.field_attribute(format!(".kapu.v1.{field}"), for_nodes("serde(default)"));
    }
    builder
}

/// The description of the services for clients, for gRPC reflection.
fn descriptors() -> Result<Vec<u8>> {
    let mut compiler = protox::Compiler::new([proto()])?;
    compiler
        .include_imports(true)
        .open_files(PUBLIC.iter().chain(&FOREIGN))?;
    Ok(compiler.encode_file_descriptor_set())
}

#[test]
fn the_generated_code_is_up_to_date() -> Result<()> {
    for (path, content) in generate()? {
        let is_current = fs::read(proto().join(path))? == content;
        assert!(
            is_current,
            "{path} is outdated; run `cargo run -p kapu-proto-generator`"
        );
    }
    Ok(())
}
