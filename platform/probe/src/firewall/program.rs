//! Runs commands, and validates the text that they print.
//!
//! A container with `CAP_NET_ADMIN` chooses the names and comments in its own ruleset, so all of it is untrusted.

use std::io;
use std::process::Command;

use kernel::child;

/// The maximum length of untrusted text in a report, in characters.
const MAX_TEXT_CHARS: usize = 300;

/// Runs `program` in the calling thread's namespace and returns its standard output.
pub(crate) fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let output = child::output(Command::new(program).args(arguments).env("LC_ALL", "C"), &[], child::TIMEOUT)
        .map_err(|error| spawn_error(program, &error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let stderr = String::from_utf8_lossy(&output.stderr);
    let reason = stderr.lines().next().map_or_else(|| output.status.to_string(), printable);
    Err(io::Error::other(format!("{program}: {reason}")))
}

pub(crate) fn spawn_error(program: &str, error: &io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::NotFound => io::Error::new(error.kind(), format!("{program}: command not found")),
        kind => io::Error::new(kind, format!("{program}: {error}")),
    }
}

/// Shortens `text` and removes its control characters.
pub(crate) fn printable(text: &str) -> String {
    text.trim().chars().filter(|c| !c.is_control()).take(MAX_TEXT_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_program_and_the_cause() {
        assert_eq!(run("trunkline-nosuch", &[]).unwrap_err().to_string(), "trunkline-nosuch: command not found");
        assert_eq!(run("sh", &["-c", "echo denied >&2; exit 1"]).unwrap_err().to_string(), "sh: denied");
    }
}
