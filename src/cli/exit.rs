//! The exit codes of `kapu`, on which scripts can rely.
//!
//! The numbers follow `sysexits.h` where it defines a suitable code, and the conventions of shells where a command was
//! run. If it is not known whether a request took effect, the exit code is a special one, and neither success nor
//! failure.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::ExitCode;

use crate::client::ClientError;
use crate::config::{CLIENT_ADDRESS_DEFAULT, ConfigError};
use crate::security::FileError;

/// The exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// 0: success; or the answer is yes.
    Yes,
    /// 1: the answer is no (busy, not held, another owner); or the command could not start, with the reason on stderr.
    No,
    /// 2: the arguments or the settings are invalid. No request was sent.
    Usage,
    /// 69: no node was reachable within `--timeout`, the cluster was overloaded, or one of its limits is reached. For
    /// `kapu lock`, also the pause after a recovery or a restore. The request did not take effect.
    Unavailable,
    /// 70: the request was sent, and it is not known whether, or when, it takes effect.
    Unknown,
    /// 74: a running node failed.
    NodeFailed,
    /// 75: the lock was not free within `--wait`.
    Busy,
    /// 76: the lock was lost while the command ran; the command was stopped.
    LockLost,
    /// 77: the cluster does not know the client, or the client lacks a permission.
    Denied,
    /// 78: a restart of the node does not help, for example because its data directory is damaged or refused. An
    /// operator must read the last message, and decide.
    NeedsOperator,
    /// 124: the command was stopped after the time that it may run, as with `timeout`.
    TimeOver,
    /// 126: the command cannot be executed.
    NotExecutable,
    /// 127: the command was not found.
    NotFound,
    /// The exit code of the command.
    Command(u8),
    /// 128 plus the number of the signal that ended the command or `kapu`.
    Signal(u8),
}

impl Exit {
    /// The number for the operating system.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Yes => 0,
            Self::No => 1,
            Self::Usage => 2,
            Self::Unavailable => 69,
            Self::Unknown => 70,
            Self::NodeFailed => 74,
            Self::Busy => 75,
            Self::LockLost => 76,
            Self::Denied => 77,
            Self::NeedsOperator => 78,
            Self::TimeOver => 124,
            Self::NotExecutable => 126,
            Self::NotFound => 127,
            Self::Command(code) => code,
            Self::Signal(number) => 128 + (number & 0x7f),
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// Why a command of `kapu` failed: a message for users and an exit code for scripts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The code.
    pub exit: Exit,
    /// The message, without the name of the program.
    pub message: String,
}

impl Failure {
    /// A failure with this exit code and message.
    pub fn new(exit: Exit, message: impl fmt::Display) -> Self {
        Self {
            exit,
            message: message.to_string(),
        }
    }

    /// The failure of a write to a data directory.
    pub(super) fn cannot_write(data_dir: &Path, error: &io::Error) -> Self {
        let advice = match error.kind() {
            ErrorKind::PermissionDenied => "it must belong to the user of the node, who runs this command",
            _ => "check --data-dir, and whether its disk is full or broken",
        };
        Self::new(
            Exit::No,
            format_args!("cannot write to {}: {error}; {advice}", data_dir.display()),
        )
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::new(Exit::Usage, error)
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        Self::new(Exit::Usage, error)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let exit = match error {
            ClientError::Unreachable { .. }
            | ClientError::NoLeader { .. }
            | ClientError::Overloaded { .. }
            | ClientError::Full(_) => Exit::Unavailable,
            ClientError::Busy { .. } => Exit::Busy,
            ClientError::NoSession(_) | ClientError::Compacted | ClientError::PartitionsChanged => Exit::No,
            ClientError::WhichCluster(_) => Exit::Usage,
            ClientError::Unknown { .. } => Exit::Unknown,
            ClientError::Denied(_) => Exit::Denied,
            ClientError::LockLost => Exit::LockLost,
            // All other errors are caused by invalid input.
            _ => Exit::Usage,
        };
        let advice = match &error {
            ClientError::Unreachable { endpoints, .. } => advice(endpoints),
            _ => "",
        };
        Self::new(exit, format_args!("{error}{advice}"))
    }
}

/// What to do if no node replies at `endpoints`. The default address means that the user has not chosen a cluster.
#[must_use]
pub fn advice(endpoints: &str) -> &'static str {
    if endpoints == CLIENT_ADDRESS_DEFAULT {
        "; start a cluster with `kapu dev`, or set KAPU_ENDPOINTS to the addresses of one"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::types::InvalidInput;

    #[test]
    fn the_codes_are_the_ones_that_scripts_rely_on() {
        let codes = [
            (Exit::Yes, 0),
            (Exit::No, 1),
            (Exit::Usage, 2),
            (Exit::Unavailable, 69),
            (Exit::Unknown, 70),
            (Exit::NodeFailed, 74),
            (Exit::Busy, 75),
            (Exit::LockLost, 76),
            (Exit::NeedsOperator, 78),
            (Exit::TimeOver, 124),
            (Exit::NotExecutable, 126),
            (Exit::NotFound, 127),
            (Exit::Command(7), 7),
            (Exit::Signal(9), 137),
            (Exit::Signal(15), 143),
        ];
        for (exit, code) in codes {
            assert_eq!(exit.code(), code, "{exit:?}");
        }
    }

    #[test]
    fn an_indefinite_failure_is_neither_a_yes_nor_a_no() {
        let failure = Failure::from(ClientError::Unknown {
            last: "the stream broke".into(),
        });
        assert_eq!(failure.exit, Exit::Unknown);
        assert!(failure.message.contains("unknown whether"));
    }

    #[test]
    fn definite_failures_keep_their_kind() {
        let unreachable = ClientError::Unreachable {
            endpoints: "127.0.0.1:1".into(),
            timeout: Duration::from_secs(1),
            last: "connection refused".into(),
        };
        assert_eq!(Failure::from(unreachable).exit, Exit::Unavailable);
        let default = ClientError::Unreachable {
            endpoints: CLIENT_ADDRESS_DEFAULT.into(),
            timeout: Duration::from_secs(1),
            last: "connection refused".into(),
        };
        assert!(Failure::from(default).message.contains("kapu dev"));
        let invalid = ClientError::InvalidInput(InvalidInput::EmptyResource);
        assert_eq!(Failure::from(invalid).exit, Exit::Usage);
    }
}
