//! What every message of ours must be.

use std::fmt::Display;

/// Demands that a refusal is one line.
pub(crate) fn refused(error: impl Display) {
    one_line(&error.to_string());
}

/// Demands that a message is one line and drives no terminal.
pub(crate) fn one_line(text: &str) {
    assert!(!text.trim().is_empty(), "message is empty");
    let control = text.chars().any(char::is_control);
    assert!(!control, "message contains a newline or control character: {text:?}");
}
