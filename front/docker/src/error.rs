//! What Docker is told when something fails.

use model::ErrorCode;

/// A request that was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It is no request.
    #[error("failed to parse the request from Docker: {reason}")]
    Body {
        /// The parser's reason.
        reason: String,
    },
    /// Docker repeats a request whose connection was cut off, but without what it asked for (moby, pkg/plugins).
    #[error(
        "Docker retried the request with an empty body after losing its connection to the Trunkline daemon; hint: \
         run the command again"
    )]
    NoBody,
    /// A value in it is none.
    #[error("{field}: {value:?} is not a valid {expected}")]
    Value {
        /// The field.
        field: &'static str,
        /// As given.
        value: String,
        /// What it should be.
        expected: &'static str,
    },
    /// An option that has no text.
    #[error("option {option} must be a string")]
    Option {
        /// The option.
        option: String,
    },
    /// The engine's reason.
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
