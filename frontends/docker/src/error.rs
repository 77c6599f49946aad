//! Errors returned to Docker.

use model::ErrorCode;

/// An error from a Docker plugin request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request body could not be parsed.
    #[error("failed to parse the request from Docker: {reason}")]
    Body {
        /// The parser's error message.
        reason: String,
    },
    /// The body is empty. Docker omits it when retrying after a lost connection (`pkg/plugins` in moby).
    #[error(
        "Docker retried the request with an empty body after losing its connection to Trunkline's relay; hint: \
         run the command again"
    )]
    NoBody,
    /// A request field has an invalid value.
    #[error("{field}: {value:?} is not a valid {expected}")]
    Value {
        /// The field name.
        field: &'static str,
        /// The rejected value.
        value: String,
        /// The expected kind of value.
        expected: &'static str,
    },
    /// A driver option cannot be converted to a string.
    #[error("option {option} must be a string")]
    Option {
        /// The option name.
        option: String,
    },
    /// The engine rejected the request or failed to apply it.
    #[error(transparent)]
    Engine(Box<engine::Error>),
}

impl Error {
    /// Returns the stable code of this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Body { .. } => ErrorCode::InvalidRequest,
            Self::NoBody => ErrorCode::DaemonUnreachable,
            Self::Value { .. } => ErrorCode::InvalidArgument,
            Self::Option { .. } => ErrorCode::InvalidOption,
            Self::Engine(error) => error.code(),
        }
    }
}

impl From<engine::Error> for Error {
    fn from(error: engine::Error) -> Self {
        Self::Engine(Box::new(error))
    }
}
