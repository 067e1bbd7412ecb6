//! Tips for common mistakes in a command line that ends with `-- <CMD>...`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

const DASHES: &str = "put `--` before the command and its options";

/// Options of `flock`, and their names in `kapu lock`.
const OF_FLOCK: [(&str, &str); 4] = [
    ("-n", "--wait 0s"),
    ("--nonblock", "--wait 0s"),
    ("-w", "--wait TIME"),
    ("-s", "--shared"),
];

/// Replaces the tip of the parser, which would make a wrong option the command.
pub fn add(mut error: clap::Error) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (usage, argument) = (text(ContextKind::Usage), text(ContextKind::InvalidArg));
    let mut tips = match error.kind() {
        ErrorKind::MissingRequiredArgument if argument.contains("<CMD>") => vec![DASHES.into()],
        ErrorKind::UnknownArgument if usage.contains("-- <CMD>") => vec![DASHES.into()],
        _ => return error,
    };
    if !text(ContextKind::SuggestedArg).is_empty() {
        return error;
    }
    if let Some((_, own)) = OF_FLOCK.iter().find(|(other, _)| *other == argument)
        && usage.contains(" lock ")
    {
        tips.push(format!("for `flock {argument}`, use `{own}`").into());
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    error
}
