//! `kapu print`: files for other tools that match this version.
//!
//! The files have no options: an operator keeps a copy and edits it. `ci/package` and `ci/monitoring` validate them.

mod grafana;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::print;

/// A file that `kapu print` writes.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum File {
    /// A systemd unit for one node
    Systemd,
    /// Three nodes on one machine, for Docker Compose
    Compose,
    /// Three nodes on three machines, for Kubernetes
    Kubernetes,
    /// A pod that restores or recovers these nodes
    KubernetesRestore,
    /// A dashboard for Grafana
    Grafana,
    /// Alert rules for Prometheus
    Alerts,
}

impl File {
    fn text(self) -> String {
        let template = match self {
            Self::Systemd => include_str!("kapu.service"),
            Self::Compose => include_str!("compose.yaml"),
            Self::Kubernetes => include_str!("kubernetes.yaml"),
            Self::KubernetesRestore => include_str!("kubernetes-restore.yaml"),
            Self::Alerts => include_str!("alerts.yaml"),
            Self::Grafana => return grafana::dashboard(),
        };
        template.replace("@VERSION@", env!("CARGO_PKG_VERSION"))
    }
}

/// Writes `file` to stdout.
///
/// # Errors
/// [`Failure`] if stdout cannot be written.
pub fn run(file: File) -> Result<Exit, Failure> {
    print(&file.text())?;
    Ok(Exit::Yes)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    /// A node ignores unknown variables, so a renamed setting would be lost without an error.
    #[test]
    fn containers_get_only_variables_that_a_node_reads() {
        let cli = crate::cli::Cli::command();
        let serve = cli.find_subcommand("serve").unwrap();
        let arguments = cli.get_arguments().chain(serve.get_arguments());
        let known: Vec<&str> = arguments.filter_map(|argument| argument.get_env()?.to_str()).collect();
        for text in [File::Compose, File::Kubernetes, File::KubernetesRestore].map(File::text) {
            let words = text.split(|letter: char| !letter.is_ascii_uppercase() && letter != '_');
            for variable in words.filter(|word| word.starts_with("KAPU_")) {
                assert!(known.contains(&variable), "{variable}");
            }
        }
    }
}
