//! Builds a program with all mutants from a copy of the sources.
//!
//! The copy contains all mutants at once, so it is built only once. The environment variable `KAPU_MUTANT` selects one
//! of them for a process.

#![expect(
    clippy::disallowed_methods,
    reason = "the harness reads and writes sources outside of any simulation"
)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::catalogue::{self, Mutant};
use crate::process;

/// The environment variable that selects the mutant.
const VARIABLE: &str = "KAPU_MUTANT";
/// The copied files and folders.
const SOURCES: [&str; 6] = ["Cargo.toml", "Cargo.lock", "proto", "sim", "src", "tests"];
/// The folder of the copy. The aliases `sim-mutants` and `sim-mutants-check` build it there.
const COPY: &str = "target/mutants";
/// The program that the alias `sim-mutants` builds.
const PROGRAM: &str = "target/sim-mutants/sim/kapu-sim";
/// The crate roots. Warnings are disabled there, because a mutant may leave variables and code unused.
const ROOTS: [&str; 4] = ["src/lib.rs", "src/main.rs", "sim/src/lib.rs", "sim/src/main.rs"];
/// This module is added to the library in the copy. It returns the index of the selected mutant.
const SWITCH: &str = r#"
extern crate self as kapu;
pub mod mutants {
    pub fn chosen() -> usize {
        static CHOSEN: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| {
            let Ok(name) = std::env::var("KAPU_MUTANT") else { return usize::MAX };
            NAMES.iter().position(|known| *known == name).expect("KAPU_MUTANT names a mutant")
        });
        *CHOSEN
    }
"#;

/// The root of the repository.
#[must_use]
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap_or(Path::new("."))
        .to_owned()
}

/// Updates the copy and its program. Returns the mutant `wanted`, or all mutants.
///
/// # Errors
/// There is no such mutant, an edit does not apply, or the copy does not compile.
pub fn build(wanted: Option<&str>) -> Result<Vec<Mutant>, String> {
    let mut mutants = catalogue::read(&root())?;
    if let Some(name) = wanted.filter(|name| mutants.iter().all(|mutant| mutant.name != *name)) {
        return Err(format!(
            "there is no mutant {name}; the files in sim/mutants have the names of all mutants"
        ));
    }
    make(&mutants, "sim-mutants")?;
    mutants.retain(|mutant| wanted.is_none_or(|name| mutant.name == name));
    Ok(mutants)
}

/// Updates the copy and checks that it compiles. Returns the number of mutants.
///
/// # Errors
/// As [`build`].
pub fn check() -> Result<usize, String> {
    let mutants = catalogue::read(&root())?;
    make(&mutants, "sim-mutants-check")?;
    Ok(mutants.len())
}

/// The program with the mutant `name`.
#[must_use]
pub fn program(name: &str) -> Command {
    let mut command = Command::new(root().join(PROGRAM));
    command.env(VARIABLE, name);
    command
}

/// Whether this process runs with the mutant `name`.
#[must_use]
pub fn is_running(name: &str) -> bool {
    std::env::var(VARIABLE).is_ok_and(|chosen| chosen == name)
}

fn make(mutants: &[Mutant], alias: &str) -> Result<(), String> {
    let root = root();
    write(&root, mutants)?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // `cargo run` has set these for the simulator. The build script of `ring` would see them, and run again.
    for (name, _) in std::env::vars_os() {
        let prefixes = ["CARGO_MANIFEST_", "CARGO_PKG_"];
        if prefixes
            .iter()
            .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
        {
            command.env_remove(name);
        }
    }
    match process::run_to_end(command.arg(alias).current_dir(&root)) {
        0 => Ok(()),
        _ => Err(format!(
            "the copy of the sources in {COPY} does not compile; correct the mutant in sim/mutants"
        )),
    }
}

/// Writes only files that differ, so that cargo rebuilds only what has changed. Removes files that no longer exist in
/// the sources.
fn write(root: &Path, mutants: &[Mutant]) -> Result<(), String> {
    let mut changed = catalogue::apply(root, mutants)?;
    let mut wanted = BTreeSet::new();
    for source in SOURCES {
        files(root, source, &mut wanted).map_err(|error| format!("{source}: {error}"))?;
    }
    let copy = root.join(COPY);
    for file in &wanted {
        let text = changed.remove(file).map(String::into_bytes);
        let text = text.map_or_else(|| std::fs::read(root.join(file)), Ok);
        let written = text.and_then(|text| write_if_new(&copy.join(file), &complete(file, text, mutants)));
        written.map_err(|error| format!("{COPY}/{file}: {error}"))?;
    }
    let mut found = BTreeSet::new();
    for source in SOURCES {
        files(&copy, source, &mut found).map_err(|error| format!("{COPY}/{source}: {error}"))?;
    }
    for file in found.difference(&wanted) {
        std::fs::remove_file(copy.join(file)).map_err(|error| format!("{COPY}/{file}: {error}"))?;
    }
    Ok(())
}

/// Adds the parts that only the copy has to the text of a file.
fn complete(file: &str, text: Vec<u8>, mutants: &[Mutant]) -> Vec<u8> {
    if !ROOTS.contains(&file) {
        return text;
    }
    let mut text = [b"#![allow(warnings)] ", &text[..]].concat();
    if file == "src/lib.rs" {
        let names: Vec<_> = mutants.iter().map(|mutant| &mutant.name).collect();
        text.extend(format!("{SWITCH}    const NAMES: &[&str] = &{names:?};\n}}\n").into_bytes());
    }
    text
}

fn write_if_new(path: &Path, text: &[u8]) -> std::io::Result<()> {
    if std::fs::read(path).is_ok_and(|before| before == text) {
        return Ok(());
    }
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::write(path, text)
}

/// Collects the file `path`, or all files in that folder, relative to `root`.
fn files(root: &Path, path: &str, found: &mut BTreeSet<String>) -> std::io::Result<()> {
    if !root.join(path).is_dir() {
        found.insert(path.to_owned());
        return Ok(());
    }
    for entry in std::fs::read_dir(root.join(path))? {
        let name = entry?.file_name();
        files(root, &format!("{path}/{}", name.to_string_lossy()), found)?;
    }
    Ok(())
}
