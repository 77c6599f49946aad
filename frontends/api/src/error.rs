//! Errors returned by the API client.

use std::io;
use std::path::{Path, PathBuf};

use model::ErrorCode;
use serde::de::DeserializeOwned;

use crate::ErrorBody;

/// A failed API request.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The daemon is not listening on the socket, or the user lacks permission to connect.
    #[error("failed to connect to the daemon at {}: {}; hint: {}", socket.display(), reason(source), hint(source))]
    Unreachable {
        /// Path of the API socket.
        socket: PathBuf,
        /// The error from `connect`.
        source: io::Error,
    },
    /// The socket accepts connections, but the daemon is hung or does not start.
    #[error("the daemon at {} does not respond; hint: {}", socket.display(), unresponsive_hint())]
    Unresponsive {
        /// Path of the API socket.
        socket: PathBuf,
    },
    /// The daemon returned an error response.
    #[error("{message}")]
    Rejected {
        /// The HTTP status, such as 404 (not found), 409 (conflict) or 503 (temporarily unavailable).
        status: u16,
        /// The daemon's one-line error message, including any hint.
        message: String,
        /// The stable error code.
        code: ErrorCode,
    },
    /// The daemon aborted a streaming response with an error.
    #[error("{message}")]
    StreamAborted {
        /// The daemon's one-line error message, including any hint.
        message: String,
        /// The stable error code.
        code: ErrorCode,
    },
    /// The connection failed before the response was complete.
    #[error("lost the connection to the daemon at {}: {reason}; hint: check the daemon log", socket.display())]
    ConnectionLost {
        /// Path of the API socket.
        socket: PathBuf,
        /// The I/O or HTTP protocol error.
        reason: String,
    },
    /// The response body could not be parsed.
    #[error(
        "failed to parse the daemon's response to {call}: {reason}; hint: check that the client and the daemon are \
         the same version"
    )]
    InvalidResponse {
        /// The request's method and path.
        call: String,
        /// The JSON parser's error message.
        reason: String,
    },
}

impl ClientError {
    /// Returns the stable code of this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Rejected { code, .. } | Self::StreamAborted { code, .. } => *code,
            Self::Unreachable { .. } if self.is_forbidden() => ErrorCode::PermissionDenied,
            Self::Unreachable { .. } | Self::Unresponsive { .. } | Self::ConnectionLost { .. } => {
                ErrorCode::DaemonUnreachable
            }
            Self::InvalidResponse { .. } => ErrorCode::InvalidResponse,
        }
    }

    /// Returns the HTTP status if the daemon sent an error response.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Rejected { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// Returns whether the user lacks permission to open the socket.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if source.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Returns whether a retry may succeed, for example after the daemon has restarted.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. }
                | Self::Unresponsive { .. }
                | Self::ConnectionLost { .. }
                | Self::Rejected { status: 503, .. }
        )
    }
}

/// Formats an I/O error without the "(os error N)" suffix.
fn reason(error: &io::Error) -> String {
    error.to_string().split(" (os error ").next().unwrap_or_default().to_owned()
}

fn hint(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::PermissionDenied {
        return "run with sudo, or join the group that owns the socket (this grants root-level access)".to_owned();
    }
    format!("start the daemon with `{}`", model::Installation::detect(Path::exists).restart_command("trunkline"))
}

/// Returns the hint for a daemon that does not answer.
pub fn unresponsive_hint() -> String {
    match model::Installation::detect(Path::exists).log_command() {
        Some(command) => format!("find the cause with `{}`", command.join(" ")),
        None => "check the daemon's log, and restart it".to_owned(),
    }
}

/// Parses one line of a streaming response, which contains either a value or a final error from the daemon.
pub(crate) fn parse_line<T: DeserializeOwned>(call: &impl ToString, line: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(line).map_err(|error| match serde_json::from_slice::<ErrorBody>(line) {
        Ok(body) => ClientError::StreamAborted { message: body.message(), code: body.code },
        Err(_) => invalid_response(call, &error),
    })
}

pub(crate) fn invalid_response(call: &impl ToString, error: &serde_json::Error) -> ClientError {
    ClientError::InvalidResponse { call: call.to_string(), reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_line_parses_as_value_or_daemon_error() {
        let call = "GET /v1/events";
        assert_eq!(parse_line::<u64>(&call, b"7").unwrap(), 7);
        assert_eq!(parse_line::<u64>(&call, br#"{"error":"too slow"}"#).unwrap_err().to_string(), "too slow");
        let unknown = parse_line::<u64>(&call, br#"{"errors":[]}"#).unwrap_err();
        assert!(matches!(unknown, ClientError::InvalidResponse { .. }), "{unknown}");
    }

    #[test]
    fn connect_hint_depends_on_errno() {
        let unreachable = |errno| ClientError::Unreachable {
            socket: "/run/x.sock".into(),
            source: io::Error::from_raw_os_error(errno),
        };
        // The command depends on whether this machine has the package.
        let start = model::Installation::detect(Path::exists).restart_command("trunkline");
        assert_eq!(
            unreachable(2).to_string(),
            format!(
                "failed to connect to the daemon at /run/x.sock: No such file or directory; \
                 hint: start the daemon with `{start}`"
            )
        );
        assert_eq!(
            unreachable(13).to_string(),
            "failed to connect to the daemon at /run/x.sock: Permission denied; \
             hint: run with sudo, or join the group that owns the socket (this grants root-level access)"
        );
    }
}
