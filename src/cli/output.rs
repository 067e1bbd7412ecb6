//! Output to stdout, as text for users or as JSON for scripts.
//!
//! stdout has only results; messages go to stderr. It is not an error if the reader closes the pipe early (`kapu status
//! | head -1`).

use std::fmt::{Display, Write as _};
use std::io::{self, IsTerminal, Write};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;

use crate::cli::exit::{Exit, Failure};
use crate::cli::stderr;

/// The format of results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Text for users.
    #[default]
    Text,
    /// One JSON value on one line.
    Json,
    /// Only the fencing token; nothing if there is none.
    Token,
}

/// A result that can be printed in both formats.
pub trait Report: Serialize {
    /// The text for users, with a line break at the end.
    fn text(&self) -> String;
    /// The fencing token, if the result has one.
    fn token(&self) -> Option<u64> {
        None
    }
}

impl Output {
    /// Prints a result to stdout. Returns false if the reader of stdout has closed the pipe.
    ///
    /// # Errors
    /// [`Failure`] if writing to stdout fails.
    pub fn print(self, report: &impl Report) -> Result<bool, Failure> {
        print(&self.render(report))
    }

    fn render(self, report: &impl Report) -> String {
        match self {
            Self::Text => report.text(),
            Self::Token => report.token().map_or_else(String::new, |token| format!("{token}\n")),
            Self::Json => serde_json::to_string(report).expect("a report has only text keys") + "\n",
        }
    }
}

/// Writes `text` to stdout and flushes it.
///
/// # Errors
/// As [`Output::print`].
pub fn print(text: &str) -> Result<bool, Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::new(Exit::No, format_args!("cannot write to stdout: {error}"))),
    }
}

/// Whether something can still read what is written to stdout.
#[must_use]
pub fn has_reader() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    let result = poll(&mut polled, Some(&Timespec::default()));
    result.is_err() || !polled[0].revents().contains(PollFlags::ERR)
}

/// Writes one line to stderr, in one piece: other processes may write to the same file.
pub fn note(line: impl std::fmt::Display) {
    stderr::write(format!("kapu: {line}\n").as_bytes());
}

/// Shows the progress of long work on a terminal, in place of the last progress line.
pub fn progress(line: impl std::fmt::Display) {
    if io::stderr().is_terminal() {
        stderr::write(format!("\r\x1b[K{line}").as_bytes());
    }
}

/// Clears the line of [`progress`].
pub fn progress_end() {
    progress("");
}

/// A text of another user, such as the name of a lock. It may have line breaks or commands for terminals, which must
/// not have an effect. Quotes stay as they are, so that JSON can be read.
#[must_use]
pub fn printable(text: &str) -> String {
    text.escape_debug()
        .to_string()
        .replace("\\\"", "\"")
        .replace("\\'", "'")
}

/// A number with a noun whose plural ends in "s": `1 hold`, `2 holds`.
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Adds ` name=value` to a line, if there is a value.
pub fn add_field(line: &mut String, name: &str, value: Option<impl Display>) {
    if let Some(value) = value {
        write!(line, " {name}={value}").expect("a string takes all text");
    }
}

/// Aligns columns, two spaces apart. The first row is the header.
#[must_use]
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell: &String| cell.chars().count())
            .max()
    };
    let widths: Vec<_> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:width$}"));
        text += cells.collect::<Vec<_>>().join("  ").trim_end();
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Sample {
        name: &'static str,
    }

    impl Report for Sample {
        fn text(&self) -> String {
            format!("the name is {}\n", self.name)
        }
    }

    #[test]
    fn a_report_has_a_text_and_a_json_shape() {
        let sample = Sample { name: "a\"b" };
        assert_eq!(Output::Text.render(&sample), "the name is a\"b\n");
        assert_eq!(Output::Json.render(&sample), "{\"name\":\"a\\\"b\"}\n");
    }

    #[test]
    fn a_printable_text_keeps_its_quotes_and_has_no_control_characters() {
        assert_eq!(printable(r#"{"Who":"o'neil"}"#), r#"{"Who":"o'neil"}"#);
        assert_eq!(printable("a\n\x1b\\\""), r#"a\n\u{1b}\\""#);
    }

    #[test]
    fn columns_line_up_and_lines_have_no_trailing_spaces() {
        let rows = [
            vec!["NODE".into(), "ADDRESS".into()],
            vec!["1".into(), "ä:1".into()],
            vec!["10".into(), String::new()],
        ];
        assert_eq!(table(&rows), "NODE  ADDRESS\n1     ä:1\n10\n");
    }
}
