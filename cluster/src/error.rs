//! The error type, which hosts also send to each other.

use std::io;
use std::path::Path;

use model::ErrorCode;
use serde::{Deserialize, Serialize};

/// A failed cluster operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The stable code of the cause.
    pub code: ErrorCode,
    /// A one-line description, which may end in a hint.
    pub message: String,
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Creates an error for a command that does not apply in the current state.
    pub(crate) fn state(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::ClusterState, message)
    }

    pub(crate) fn restarting() -> Self {
        Self::new(ErrorCode::Busy, "the daemon is restarting; hint: try again")
    }

    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::new(ErrorCode::IoError, format!("failed to {operation} {}: {error}", path.display()))
    }

    pub(crate) fn internal<E: std::fmt::Display>(operation: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Self::new(ErrorCode::Internal, format!("failed to {operation}: {error}"))
    }

    /// Replaces the error of a PEM parser, which can quote a whole private key.
    pub(crate) fn invalid_pem(what: &str) -> Self {
        Self::new(ErrorCode::Internal, format!("failed to parse {what}: invalid PEM"))
    }

    /// Returns the message without its hint.
    pub(crate) fn cause(&self) -> &str {
        model::split_hint(&self.message).0
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        Self::new(engine::store_error_code(&error), format!("store operation failed: {error}"))
    }
}

impl From<engine::Error> for Error {
    fn from(error: engine::Error) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        match error {
            rcgen::Error::PemError(_) => Self::invalid_pem("a private key"),
            _ => Self::internal("create a certificate")(error),
        }
    }
}

impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Self {
        Self::internal("configure TLS")(error)
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        // serde_json's message can quote its input, which may contain a secret.
        let position = format!("line {}, column {}", error.line(), error.column());
        Self::new(ErrorCode::InvalidRecord, format!("malformed or unsupported cluster data at {position}"))
    }
}
