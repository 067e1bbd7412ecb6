//! Errors with tips for common mistakes in a command line that ends with `-- <CMD>...`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

const DASHES: &str = "put `--` before the command";

/// Options of `flock`, and what to write in `kapu lock`.
const OF_FLOCK: [(&[&str], &str); 5] = [
    (&["-n", "--nb", "--nonblock"], "use `--wait 0s`"),
    (&["-w"], "use `--wait 5s` or `--wait forever`"),
    (&["-s"], "use `--shared`"),
    (
        &["-x", "-e", "--exclusive"],
        "omit the option, because locks are exclusive by default",
    ),
    (&["-c"], "use `-- sh -c COMMAND`"),
];

/// Adds a tip to `error`. It replaces clap's tip to write `-- -n`, which would run `-n` as the command.
pub fn add(error: clap::Error) -> clap::Error {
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
            format!("if this argument belongs to your command, {DASHES}")
        }
        _ => return error,
    };
    with_tip(error, tip)
}

/// Returns an error if `-h` or `--help` follows two or more names of locks, as in `kapu lock a df -h`. The second name
/// is probably a program, and the help would exit with 0 although that program has not run.
pub fn misplaced_help(parser: clap::Command, arguments: &[OsString]) -> Option<clap::Error> {
    // Clap returns no names together with the help. So parse the line again, without knowing that flag.
    let parser = parser.mut_subcommand("lock", |lock| lock.disable_help_flag(true));
    let matches = parser
        .clone()
        .ignore_errors(true)
        .try_get_matches_from(arguments)
        .ok()?;
    if matches.subcommand_matches("lock")?.get_raw("names")?.len() < 2 {
        return None;
    }
    let tip = format!("if this option belongs to your command, {DASHES}. For help, run `kapu lock --help`");
    Some(with_tip(parser.try_get_matches_from(arguments).err()?, tip))
}

fn with_tip(mut error: clap::Error, tip: String) -> clap::Error {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}
