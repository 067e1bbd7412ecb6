//! Finds misspelt `KAPU_*` variables.
//!
//! They are ignored, and that is dangerous: with `KAPU_JION`, a node founds a second cluster. But an unknown variable
//! is no error, because other programs set some. For example, Kubernetes sets `KAPU_PORT` for a service named `kapu`.

use std::collections::BTreeSet;

use clap::{Arg, Command};

use crate::cli::output::note;
use crate::security::TOKEN_VARIABLE;

/// A name counts as misspelt if it differs from a known one by at most this many letters.
const MISTAKES_MAX: usize = 2;
/// Up to this length, only one letter may differ: `KAPU_HOME` is not a misspelt `KAPU_ZONE`.
const SHORT_NAME_MAX: usize = "KAPU_TOKEN".len();

/// Prints a line for each variable of this process that looks like a misspelt one of `command`.
pub fn warn_of_misspelt(command: &Command) {
    let known = known_names(command);
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if let Some(meant) = meant_by(&name, &known) {
            note(format_args!("the variable {name} is ignored; did you mean {meant}?"));
        }
    }
}

fn known_names(command: &Command) -> BTreeSet<&str> {
    let own = command.get_arguments().filter_map(Arg::get_env);
    let own = own.filter_map(|name| name.to_str()).chain([TOKEN_VARIABLE]);
    own.chain(command.get_subcommands().flat_map(known_names)).collect()
}

fn meant_by<'a>(name: &str, known: &BTreeSet<&'a str>) -> Option<&'a str> {
    let upper = name.to_ascii_uppercase();
    if !upper.starts_with("KAPU") || known.contains(name) {
        return None;
    }
    let distances = known.iter().map(|known| (strsim::osa_distance(&upper, known), *known));
    let (mistakes, nearest) = distances.min()?;
    let mistakes_max = if nearest.len() <= SHORT_NAME_MAX {
        1
    } else {
        MISTAKES_MAX
    };
    (mistakes <= mistakes_max).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    /// Symptom: with `KAPU_FIRSTTOKEN`, a new cluster repeated the tokens of the old one without a warning.
    #[test]
    fn a_misspelt_name_leads_to_the_right_one() {
        let command = Cli::command();
        for (name, meant) in [
            ("KAPU_FIRSTTOKEN", "KAPU_FIRST_TOKEN"),
            ("KAPU_JION", "KAPU_JOIN"),
            ("KAPU_ENDPOINT", "KAPU_ENDPOINTS"),
            ("kapu_token", "KAPU_TOKEN"),
        ] {
            assert_eq!(meant_by(name, &known_names(&command)), Some(meant));
        }
    }

    #[test]
    fn known_names_and_those_of_other_programs_are_not_misspelt() {
        let command = Cli::command();
        for name in
            "JOIN TOKEN PORT SERVICE_HOST NODES_PORT OWNER RESOURCE SLOT FENCING_TOKEN DEADLINE HOME BIN".split(' ')
        {
            assert_eq!(
                meant_by(&format!("KAPU_{name}"), &known_names(&command)),
                None,
                "{name}"
            );
        }
    }
}
