//! Logging: tracing events on stderr. Nodes log at level info, other commands only warnings.
//!
//! `RUST_LOG` sets the filter and `--log-format` the format. Logs never go to stdout, which is for results.

use std::io::{self, IsTerminal};
use std::path::Path;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, fmt};

use crate::audit;
use crate::cli::exit::{Exit, Failure};
use crate::cli::{audit_file, stderr};

/// The filter of a node if `RUST_LOG` is not set. `h2` warns about each unexpected ping, so one client could fill
/// the log.
pub const FILTER_NODE: &str = "warn,kapu=info,h2=error";
/// The filter of other commands if `RUST_LOG` is not set.
pub const FILTER_QUIET: &str = "warn";

/// The format of logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Text lines, coloured on a terminal.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts logging with the filter from `RUST_LOG`, or `default` if it is not set. Call this once, at the start of the
/// program.
///
/// # Errors
/// [`Failure`] if `RUST_LOG` is invalid, or if the audit log cannot be opened.
pub fn start(format: LogFormat, default: &str, audit_log: Option<&Path>) -> Result<(), Failure> {
    let directives = std::env::var("RUST_LOG").ok();
    let filter = filter(directives.as_deref(), default)?;
    let log = fmt::layer().with_writer(stderr::writer());
    let log = match format {
        // Print the module names only if they are needed to choose filters.
        LogFormat::Text => log
            .with_target(directives.is_some())
            .with_ansi(io::stderr().is_terminal())
            .boxed(),
        LogFormat::Json => log.json().boxed(),
    };
    let audit = audit_log.map(audit_file::start).transpose()?.map(|file| {
        let lines = fmt::layer()
            .json()
            .flatten_event(true)
            .with_current_span(false)
            .with_span_list(false);
        let lines = lines
            .without_time()
            .with_level(false)
            .with_target(false)
            .with_writer(file);
        lines.with_filter(Targets::new().with_target(audit::TARGET, LevelFilter::TRACE))
    });
    let started = tracing_subscriber::registry()
        .with(log.with_filter(filter))
        .with(audit)
        .try_init();
    started.map_err(|error| Failure::new(Exit::No, format_args!("cannot start to log: {error}")))
}

fn filter(directives: Option<&str>, default: &str) -> Result<Targets, Failure> {
    let directives = directives.filter(|text| !text.is_empty()).unwrap_or(default);
    directives.parse().map_err(|error| {
        let hint = "give a level (error, warn, info, debug, trace) or target=level";
        Failure::new(
            Exit::Usage,
            format_args!("RUST_LOG={directives:?} cannot be read: {error}; {hint}"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warnings_of_h2_are_logged_only_on_request() {
        let has_them = |directives| {
            filter(directives, FILTER_NODE).is_ok_and(|filter| filter.would_enable("h2::proto", &tracing::Level::WARN))
        };
        assert!(!has_them(None) && has_them(Some("warn")));
    }

    #[test]
    fn only_warnings_are_logged_by_default() {
        for unset in [None, Some("")] {
            assert_eq!(filter(unset, FILTER_QUIET).unwrap().to_string(), "warn");
        }
        assert_eq!(
            filter(Some("kapu=debug"), FILTER_QUIET).unwrap().to_string(),
            "kapu=debug"
        );
    }

    #[test]
    fn a_filter_that_cannot_be_read_is_a_usage_error_with_its_value() {
        let failure = filter(Some("kapu=loud"), FILTER_QUIET).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("kapu=loud"), "{}", failure.message);
    }
}
