//! What can go wrong between a client and the daemon.

use crate::ErrorBody;
use model::ErrorCode;
use serde::de::DeserializeOwned;
use std::io;
use std::path::{Path, PathBuf};

/// A call that got no answer, or a refusal.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Nobody listens on the socket, or not to us.
    #[error("failed to connect to the daemon at {}: {}; hint: {}", socket.display(), reason(source), remedy(source))]
    Unreachable {
        /// The socket.
        socket: PathBuf,
        /// The kernel's reason.
        source: io::Error,
    },
    /// The daemon refused, with its own line.
    #[error("{message}")]
    Refused {
        /// The HTTP status: 400 invalid, 404 not found, 409 conflict, 503 not now, 500 our fault.
        status: u16,
        /// One line: what failed, on which object, why, what to do.
        message: String,
        /// The stable error code.
        code: ErrorCode,
    },
    /// The daemon ended an answer of many lines before its time, with its own line.
    #[error("{message}")]
    Ended {
        /// One line: what is missing, and why.
        message: String,
        /// The stable error code.
        code: ErrorCode,
    },
    /// The connection ended before the answer did.
    #[error("lost the connection to the daemon at {}: {reason}; hint: check the daemon log", socket.display())]
    Broken {
        /// The socket.
        socket: PathBuf,
        /// The transport's reason.
        reason: String,
    },
    /// The answer is none that this program knows.
    #[error(
        "failed to parse the daemon's response to {call}: {reason}; hint: check that the client and the daemon are \
         the same version"
    )]
    Answer {
        /// Method and path.
        call: String,
        /// The parser's reason.
        reason: String,
    },
}

impl ClientError {
    /// Returns the stable code of this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Refused { code, .. } | Self::Ended { code, .. } => *code,
            Self::Unreachable { .. } if self.is_forbidden() => ErrorCode::PermissionDenied,
            Self::Unreachable { .. } | Self::Broken { .. } => ErrorCode::DaemonUnreachable,
            Self::Answer { .. } => ErrorCode::InvalidResponse,
        }
    }

    /// The HTTP status, if the daemon answered.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// Whether the socket is there, and not for us.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if source.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Whether the same call may succeed once the daemon is back.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Broken { .. } | Self::Refused { status: 503, .. })
    }
}

/// The kernel's words without Rust's "(os error 2)".
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    match text.find(" (os error ") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "run with sudo, or join the group that owns the socket (this grants root-level access)"
        }
        // Where the package has its unit.
        _ if Path::new("/run/systemd/system").exists()
            && Path::new("/usr/lib/systemd/system/trunkline.service").exists() =>
        {
            "start the daemon with `systemctl start trunkline`"
        }
        _ => "start the daemon with `trunkline daemon`",
    }
}

/// A value of an answer that has one a line. An error of the daemon's is its last.
pub(crate) fn value<T: DeserializeOwned>(call: &impl ToString, line: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(line).map_err(|error| match serde_json::from_slice(line) {
        Ok(body @ ErrorBody { .. }) => ClientError::Ended { message: body.message(), code: body.code },
        Err(_) => ClientError::Answer { call: call.to_string(), reason: error.to_string() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_value_or_the_daemons_error() {
        let call = "GET /v1/events";
        assert_eq!(value::<u64>(&call, b"7").unwrap(), 7);
        assert_eq!(value::<u64>(&call, br#"{"error":"too slow"}"#).unwrap_err().to_string(), "too slow");
        let unknown = value::<u64>(&call, br#"{"errors":[]}"#).unwrap_err();
        assert!(matches!(unknown, ClientError::Answer { .. }), "{unknown}");
    }

    #[test]
    fn the_remedy_fits_the_reason() {
        let unreachable = |errno| ClientError::Unreachable {
            socket: "/run/x.sock".into(),
            source: io::Error::from_raw_os_error(errno),
        };
        assert_eq!(
            unreachable(2).to_string(),
            "failed to connect to the daemon at /run/x.sock: No such file or directory; hint: start the daemon with \
             `trunkline daemon`"
        );
        assert_eq!(
            unreachable(13).to_string(),
            "failed to connect to the daemon at /run/x.sock: Permission denied; \
             hint: run with sudo, or join the group that owns the socket (this grants root-level access)"
        );
    }
}
