//! Failures, with the codes of the specification (section "Error").

use crate::Version;
use engine::Kind;
use model::ErrorCode;
use serde_json::json;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A `cniVersion` that is not spoken.
    #[error(
        "incompatible CNI version {0}; hint: set cniVersion to one of {all}",
        all = Version::ALL.map(Version::word).join(", ")
    )]
    Version(String),
    /// A verb that the configuration's version does not have.
    #[error("{verb} requires CNI version {least} or later, but the configuration uses {given}")]
    TooOld {
        /// The verb.
        verb: String,
        /// The configuration's version.
        given: Version,
        /// The version that introduced the verb.
        least: Version,
    },
    /// A key whose value would mean something that is not done.
    #[error("unsupported field {key}: {value}; hint: {remedy}")]
    Unsupported {
        /// The key, from the top.
        key: String,
        /// Its value.
        value: String,
        /// What to do.
        remedy: &'static str,
    },
    /// Keys that nobody here knows.
    #[error("unsupported {}; hint: check the spelling, and remove fields that Trunkline does not support", fields(.0))]
    UnknownKeys(Vec<String>),
    /// The container is not known: nothing of it need be cleaned up.
    #[error("unknown container: {0}")]
    Unknown(String),
    /// The environment.
    #[error("{0}")]
    Environment(String),
    /// Reading or writing.
    #[error("failed to {what}: {reason}")]
    Io {
        /// What was tried.
        what: String,
        /// The system's reason.
        reason: String,
    },
    /// What can't be read.
    #[error("failed to parse {what}: {reason}")]
    Decode {
        /// What it is.
        what: &'static str,
        /// The parser's reason.
        reason: String,
    },
    /// The configuration.
    #[error("invalid network configuration: {0}")]
    Config(String),
    /// An engine error.
    #[error("{source}")]
    Engine {
        /// The numeric CNI error code.
        cni_code: u32,
        /// The cause.
        source: Box<engine::Error>,
    },
    /// Nothing can be attached now.
    #[error("{0}")]
    Unavailable(String),
    /// Nothing can be attached now, and what is may be cut off.
    #[error("{0}")]
    Limited(String),
    /// It does not go with what is there.
    #[error("{0}")]
    Refused(String),
    /// An attachment is not as it was.
    #[error("{0}")]
    Drift(String),
    /// A fault of the daemon's.
    #[error("{0}")]
    Internal(String),
}

fn fields(keys: &[String]) -> String {
    format!("field{} {}", if keys.len() == 1 { "" } else { "s" }, keys.join(", "))
}

impl Error {
    pub(crate) const UNKNOWN_CONTAINER: u32 = 3;
    const INVALID_CONFIG: u32 = 7;
    const INVALID_NETNS: u32 = 8;
    const TRY_AGAIN: u32 = 11;
    pub(crate) const NOT_AVAILABLE: u32 = 50;
    const REJECTED: u32 = 100;
    pub(crate) const INTERNAL: u32 = 999;

    /// Wraps an engine error with a numeric CNI error code.
    pub(crate) fn engine(cni_code: u32, source: engine::Error) -> Self {
        Self::Engine { cni_code, source: Box::new(source) }
    }

    /// Returns Trunkline's stable code, which is shown in the message.
    pub fn error_code(&self) -> ErrorCode {
        match self {
            Self::Engine { source, .. } => source.code(),
            Self::Version(_) | Self::TooOld { .. } | Self::Unsupported { .. } => ErrorCode::Unsupported,
            Self::UnknownKeys(_) => ErrorCode::UnknownOption,
            Self::Unknown(_) => ErrorCode::EndpointNotFound,
            Self::Environment(_) => ErrorCode::InvalidArgument,
            Self::Io { .. } => ErrorCode::IoError,
            Self::Decode { .. } | Self::Config(_) => ErrorCode::InvalidConfig,
            Self::Unavailable(_) | Self::Limited(_) | Self::Refused(_) | Self::Drift(_) => ErrorCode::CheckFailed,
            Self::Internal(_) => ErrorCode::Internal,
        }
    }

    /// The specification's code; from 100 on ours: 100 refused, 101 not as it was. 8 and 999 are `types.go`'s.
    pub fn code(&self) -> u32 {
        match self {
            Self::Version(_) | Self::TooOld { .. } => 1,
            Self::Unsupported { .. } | Self::UnknownKeys(_) => 2,
            Self::Unknown(_) => Self::UNKNOWN_CONTAINER,
            Self::Environment(_) => 4,
            Self::Io { .. } => 5,
            Self::Decode { .. } => 6,
            Self::Config(_) => Self::INVALID_CONFIG,
            Self::Engine { cni_code, .. } => *cni_code,
            Self::Unavailable(_) => Self::NOT_AVAILABLE,
            Self::Limited(_) => 51,
            Self::Refused(_) => Self::REJECTED,
            Self::Drift(_) => 101,
            Self::Internal(_) => Self::INTERNAL,
        }
    }

    /// One line: what failed, on which object, why; and no escape sequence that a configuration smuggled in.
    fn line(&self) -> String {
        self.error_code().annotate(&self.to_string()).replace(char::is_control, " ")
    }

    /// As the runtime reads it. `version` is the configuration's, as it was given.
    pub fn json(&self, version: &str) -> String {
        let line = self.line();
        let (message, hint) = model::split_hint(&line);
        let mut error = json!({ "cniVersion": version, "code": self.code(), "msg": message });
        if let Some(hint) = hint {
            error["details"] = format!("hint: {hint}").into();
        }
        error.to_string()
    }
}

impl From<engine::Error> for Error {
    fn from(error: engine::Error) -> Self {
        let cni_code = match (error.code(), error.kind()) {
            (ErrorCode::HostNamespace | ErrorCode::NamespaceNotFound, Kind::Invalid) => Self::INVALID_NETNS,
            (ErrorCode::NetworkMismatch, _) | (_, Kind::Invalid | Kind::NotFound) => Self::INVALID_CONFIG,
            (_, Kind::Unavailable) => Self::TRY_AGAIN,
            (_, Kind::Internal) => Self::INTERNAL,
            (_, Kind::Conflict | Kind::Forbidden) => Self::REJECTED,
        };
        Self::engine(cni_code, error)
    }
}
