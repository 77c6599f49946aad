//! Asks the user for input.

use std::io::{self, BufRead, IsTerminal, Read};

use crate::error::Error;

/// Maximum length of a line on standard input, in bytes.
const MAX_LINE_BYTES: u64 = 4096;

/// Reads one line from standard input. Shows `prompt` if that is a terminal.
pub(crate) fn read_line(prompt: &str) -> Result<String, Error> {
    if io::stdin().is_terminal() {
        eprint!("{prompt}");
    }

    let mut line = String::new();
    io::stdin()
        .lock()
        .take(MAX_LINE_BYTES)
        .read_line(&mut line)
        .map_err(|source| Error::Process { operation: "read standard input".into(), source })?;
    Ok(line.trim().to_owned())
}

/// Asks a question whose default answer is no.
pub(crate) fn confirm(question: &str) -> Result<bool, Error> {
    let answer = read_line(&format!("{question} [y/N] "))?.to_lowercase();
    Ok(matches!(answer.as_str(), "y" | "yes"))
}
