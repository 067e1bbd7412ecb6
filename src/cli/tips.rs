//! Tips for common mistakes in a command line that ends with `-- <CMD>...`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

const DASHES: &str = "put `--` before the command";

/// Options of `flock`, and what to write in `kapu lock`.
const OF_FLOCK: [(&[&str], &str); 5] = [
    (&["-n", "--nb", "--nonblock"], "use `--wait 0s`"),
    (&["-w"], "use `--wait 5s` or `--wait forever`"),
    (&["-s"], "use `--shared`"),
    (&["-x", "-e", "--exclusive"], "no option is needed"),
    (&["-c"], "use `-- sh -c COMMAND`"),
];

/// Adds a tip to `error`. It replaces clap's tip to write `-- -n`, which would run `-n` as the command.
pub fn add(mut error: clap::Error) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (usage, argument) = (text(ContextKind::Usage), text(ContextKind::InvalidArg));
    let of_flock = OF_FLOCK
        .iter()
        .find(|(names, _)| names.contains(&argument.as_str()) && usage.contains(" lock "));
    let tip = match (error.kind(), of_flock) {
        (ErrorKind::MissingRequiredArgument, _) if argument.contains("<CMD>") => {
            "the command must come last, after `--`".to_owned()
        }
        (ErrorKind::UnknownArgument, Some((_, own))) => {
            format!("for `flock {argument}`, {own}. If this option belongs to your command, {DASHES}")
        }
        (ErrorKind::UnknownArgument, None) if usage.contains("-- <CMD>") => {
            format!("if this option belongs to your command, {DASHES}")
        }
        _ => return error,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// The error for a line such as `kapu lock a df -h`. The help would end with the exit code 0, as if `df` had run.
pub fn for_help_of_command(
    cli: clap::Command,
    arguments: impl Iterator<Item: Into<OsString> + Clone> + Clone,
) -> Option<clap::Error> {
    let cli = cli.mut_subcommand("lock", |lock| lock.disable_help_flag(true));
    let before_help = cli.clone().ignore_errors(true).try_get_matches_from(arguments.clone());
    let names = before_help.ok()?.subcommand_matches("lock")?.get_raw("names")?.len();
    cli.try_get_matches_from(arguments).err().filter(|_| names > 1).map(add)
}
