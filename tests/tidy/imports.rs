//! Allowed imports: the layers of the modules, and the modules that may use certain crates.
//!
//! A module may import itself and modules of lower layers. The table defines the layers; each exception has a reason.

use super::Objections;
use super::source::{Source, lines_with, names_below};

/// The layers of the modules, lowest first.
const LAYERS: [&[&str]; 10] = [
    &["types", "env", "clock", "date"],
    &["limits", "error", "config", "machine", "hlc", "warning"],
    &["raft", "lock", "map", "audit", "security", "metrics", "trace"],
    &["wire", "storage", "status", "admin", "events", "server", "discovery"],
    &["network", "client"],
    &["partition"],
    &["node"],
    &["service"],
    &["api"],
    &["cli"],
];

/// Imports from the same or a higher layer, with the reason.
const LAYER_EXCEPTIONS: [(&str, &str, &str); 9] = [
    (
        "types",
        "limits",
        "names check their maximum length, and limits has only constants",
    ),
    ("error", "limits", "errors contain the limit"),
    ("config", "limits", "settings are checked against constants"),
    ("hlc", "limits", "the maximum clock difference is a constant"),
    ("env", "clock", "the clock is one of its interfaces"),
    ("env", "types", "errors contain ids of nodes and clusters"),
    (
        "wire",
        "status",
        "the status of a node is sent too, and status has only data",
    ),
    ("wire", "admin", "administration requests are sent too"),
    ("admin", "status", "an operator needs the status of the nodes"),
];

/// These modules replicate any state machine, so they must not import those of [`LOCKS`].
const GENERIC: [&str; 6] = ["raft", "storage", "network", "partition", "node", "admin"];
/// The modules that know what a lock is.
const LOCKS: [&str; 2] = ["lock", "client"];

/// Crates with restricted use: the identifier, the allowed paths or prefixes of paths, and the alternative.
const CRATE_USERS: [(&str, &[&str], &str); 5] = [
    ("prost", &["src/wire", "src/api", "src/client/grpc"], PROTOBUF),
    ("tonic_prost", &["src/wire", "src/api", "src/client/grpc"], PROTOBUF),
    (
        "tonic",
        &[
            "src/api",
            "src/server",
            "src/security/channel",
            "src/network/grpc",
            "src/client/grpc",
            "src/wire/codec",
        ],
        "use the traits Network and Caller instead of gRPC",
    ),
    (
        "redb",
        &["src/storage"],
        "use LogStore, StateStore and Disk for storage",
    ),
    ("madsim", &[], "shipped code does not depend on the simulation"),
];
const PROTOBUF: &str = "only the wire module uses protobuf; use its functions, which return kapu's own types";

/// A module imports only modules of lower layers.
pub fn check_floors(source: &Source) -> Objections {
    let Some(module) = module_of(&source.path) else {
        return Vec::new();
    };
    let Some(own) = layer_of(module) else {
        return vec![source.object(
            1,
            format!("module {module} has no layer; add it to LAYERS in tests/tidy/imports.rs"),
        )];
    };
    let mut objections = escapes(source);
    for (line, name) in names_below(&source.shipped, "crate") {
        let allowed = name == module
            || LAYER_EXCEPTIONS
                .iter()
                .any(|(who, whom, _)| (*who, *whom) == (module, &name));
        if GENERIC.contains(&module) && LOCKS.contains(&name.as_str()) {
            objections.push(source.object(line, format!("{module} imports {name}, but it must work without locks")));
            continue;
        }
        match layer_of(&name) {
            Some(layer) if layer >= own && !allowed => {
                let what = format!("{module} (layer {}) imports {name} (layer {})", own + 1, layer + 1);
                objections.push(source.object(line, format!("{what}; a module may import only lower layers")));
            }
            _ => {}
        }
    }
    objections
}

/// `super` must not be used to leave a module, because the rule above does not see that.
fn escapes(source: &Source) -> Objections {
    let depth = source.path.trim_end_matches("/mod.rs").matches('/').count();
    let way_out = "super::".repeat(depth);
    let lines = lines_with(&source.shipped, &way_out);
    let object = |line| source.object(line, format!("{way_out} leaves the module; use crate:: instead"));
    lines.into_iter().map(object).collect()
}

/// The module of a file of the library. The crate root and the binary may import everything.
fn module_of(path: &str) -> Option<&str> {
    let module = path.strip_prefix("src/")?.split('/').next()?.trim_end_matches(".rs");
    (!matches!(module, "lib" | "main")).then_some(module)
}

fn layer_of(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&module))
}

/// Crates with restricted use are named only in the allowed files.
pub fn check_crates(source: &Source) -> Objections {
    if !source.path.starts_with("src/") {
        return Vec::new();
    }
    let mut objections = Vec::new();
    for (word, doors, instead) in CRATE_USERS {
        if doors.iter().any(|door| is_below(&source.path, door)) {
            continue;
        }
        let lines = lines_with(&source.code, word).into_iter();
        objections.extend(lines.map(|line| source.object(line, format!("uses {word}; {instead}"))));
    }
    objections
}

/// Whether `path` is the file or folder `door`: `src/a` is `src/a.rs`, and everything below `src/a/`.
fn is_below(path: &str, door: &str) -> bool {
    let rest = path.strip_prefix(door);
    rest.is_some_and(|rest| rest.is_empty() || rest == ".rs" || rest.starts_with('/'))
}

#[test]
fn an_import_of_a_higher_floor_is_found() {
    let check = |path, text| check_floors(&Source::new(path, text));
    let found = check(
        "src/lock/table.rs",
        "use crate::types::X;\nuse crate::{limits, storage::Row};",
    );
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(
        found[0].starts_with("src/lock/table.rs:2: lock (layer 3) imports storage (layer 4)"),
        "{found:?}"
    );
    assert_eq!(
        check("src/raft/log.rs", "fn f() { crate::lock::g() }").len(),
        1,
        "the same layer"
    );
    assert_eq!(
        check("src/types.rs", "use crate::limits;\nuse crate::error::E;").len(),
        1,
        "an exception allows only one import"
    );
    assert_eq!(check("src/misc/mod.rs", "").len(), 1, "a module without a layer");
    assert_eq!(
        check("src/node/join.rs", "use crate::client::C;").len(),
        1,
        "a generic module"
    );
    assert!(check("src/lib.rs", "use crate::cli;").is_empty());
    assert!(check("src/node/mod.rs", "use crate::raft::R; // crate::api").is_empty());
}

#[test]
fn a_way_around_the_floors_is_found() {
    let check = |path, text| check_floors(&Source::new(path, text));
    assert_eq!(check("src/lock/table.rs", "use super::super::node::Node;").len(), 1);
    assert_eq!(check("src/lock/mod.rs", "use super::node::Node;").len(), 1);
    assert_eq!(check("src/types.rs", "use super::node::Node;").len(), 1);
    assert!(check("src/lock/table.rs", "use super::holds::Hold;").is_empty());
    assert!(
        check("src/a.rs", "").len() == 1 && check("src/types.rs", "#[cfg(test)]\nmod t { use super::*; }").is_empty()
    );
}

#[test]
fn a_crate_outside_of_its_door_is_found() {
    let check = |path, text| check_crates(&Source::new(path, text)).len();
    assert_eq!(
        check(
            "src/node/mod.rs",
            "use redb::Database;\nuse tonic::Status;\nuse prost::Message;"
        ),
        3
    );
    assert_eq!(check("src/network/peer.rs", "use tonic::Status;"), 1);
    assert_eq!(
        check("src/network/grpc.rs", "use tonic::Status;\nuse prost::Message;"),
        1
    );
    assert_eq!(check("src/clock.rs", "madsim::time::sleep()"), 1);
    assert_eq!(check("src/environment.rs", "use redb::X;"), 1);
    let allowed = "use prost::Message; // like madsim, redb";
    assert_eq!(check("src/wire/mod.rs", allowed), 0);
    assert_eq!(check("src/client/grpc/pipeline.rs", "use tonic::Streaming;"), 0);
    assert_eq!(check("sim/src/clock.rs", "use madsim::time;"), 0);
}
