//! Tips for common mistakes in a command line that ends with `-- <CMD>...`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

const DASHES: &str = "put `--` before the command";

/// Options of `flock`, and their names in `kapu lock`.
const OF_FLOCK: [(&str, &str); 4] = [
    ("-n", "--wait 0s"),
    ("--nonblock", "--wait 0s"),
    ("-w", "--wait TIME"),
    ("-s", "--shared"),
];

/// Adds a tip to `error`. It replaces clap's tip to write `-- -n`, which would run `-n` as the command.
pub fn add(mut error: clap::Error) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (usage, argument) = (text(ContextKind::Usage), text(ContextKind::InvalidArg));
    let of_flock = OF_FLOCK
        .iter()
        .find(|(other, _)| *other == argument && usage.contains(" lock "));
    let is_misspelt = error.get(ContextKind::SuggestedArg).is_some();
    let tip = match (error.kind(), of_flock) {
        (ErrorKind::MissingRequiredArgument, _) if argument.contains("<CMD>") => DASHES.to_owned(),
        (ErrorKind::UnknownArgument, Some((_, own))) => {
            format!("for `flock {argument}`, use `{own}`. If this option belongs to your command, {DASHES}")
        }
        (ErrorKind::UnknownArgument, None) if usage.contains("-- <CMD>") && !is_misspelt => {
            format!("if this option belongs to your command, {DASHES}")
        }
        _ => return error,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}
