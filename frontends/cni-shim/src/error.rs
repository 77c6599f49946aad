//! Errors in forwarding a request to the daemon, and their CNI error codes.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};

use serde::Serialize;

/// A failure to forward a CNI request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading standard input failed.
    #[error("failed to read the network configuration: {}", reason(.0))]
    Input(io::Error),
    /// The request exceeds the daemon's size limit.
    #[error("invalid network configuration: the configuration and CNI variables exceed {max_bytes} bytes")]
    TooLarge {
        /// The size limit in bytes.
        max_bytes: usize,
    },
    /// The network configuration could not be parsed.
    #[error("failed to parse the network configuration: {0}")]
    Configuration(String),
    /// Connecting to the daemon's socket failed.
    #[error("failed to connect to the daemon at {socket}: {}; hint: {}", reason(cause), hint(cause))]
    Unreachable {
        /// The socket path.
        socket: String,
        /// The system call's error.
        cause: io::Error,
    },
    /// The connection ended before the response was complete.
    #[error("lost the connection to the daemon at {socket}: {}; hint: check the daemon log", reason(cause))]
    ConnectionLost {
        /// The socket path.
        socket: String,
        /// Why the connection ended.
        cause: io::Error,
    },
    /// The daemon rejects all requests because its startup failed.
    #[error("the daemon failed to start; hint: run `trunkline status` to see why")]
    NotStarted,
    /// The daemon's response could not be parsed.
    #[error(
        "failed to parse the daemon's response: {0}; hint: check that the plugin and the daemon are the same version"
    )]
    InvalidResponse(String),
    /// The configuration names an IPAM plugin that is not installed.
    #[error("IPAM plugin {name} not found in CNI_PATH {path:?}; hint: install it, or check the spelling of ipam.type")]
    IpamNotFound {
        /// The plugin's name.
        name: String,
        /// The directories that were searched.
        path: String,
    },
    /// An IPAM plugin could not be executed, or it reported an error.
    #[error("IPAM plugin {name} failed: {reason}")]
    IpamFailed {
        /// The plugin's name.
        name: String,
        /// The CNI error code that the plugin returned, if any.
        code: Option<u32>,
        /// The plugin's or the operating system's error message.
        reason: String,
    },
}

/// The error object defined by the CNI specification.
#[derive(Serialize)]
struct ErrorResponse<'a> {
    #[serde(rename = "cniVersion")]
    version: &'a str,
    code: u32,
    msg: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<String>,
}

impl Error {
    /// Returns the name of the matching `model::ErrorCode`.
    fn error_code(&self) -> &'static str {
        match self {
            Self::Input(_) => "io_error",
            Self::TooLarge { .. } => "request_too_large",
            Self::Configuration(_) | Self::IpamNotFound { .. } => "invalid_config",
            Self::IpamFailed { .. } => "ipam_plugin_failed",
            Self::Unreachable { cause, .. } if cause.kind() == ErrorKind::PermissionDenied => "permission_denied",
            Self::Unreachable { .. } | Self::ConnectionLost { .. } => "daemon_unreachable",
            Self::NotStarted => "daemon_failed",
            Self::InvalidResponse(_) => "invalid_response",
        }
    }

    /// Returns whether the connection to the daemon failed or was lost.
    pub fn is_connection_error(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::ConnectionLost { .. })
    }

    /// Returns the numeric CNI error code. An unavailable daemon maps to 50 for STATUS, and to 11 (try again)
    /// otherwise.
    fn code(&self, verb: &OsStr) -> u32 {
        match self {
            Self::Input(_) => 5,
            Self::Configuration(_) | Self::InvalidResponse(_) => 6,
            Self::IpamFailed { code: Some(code), .. } => *code,
            Self::TooLarge { .. } => 7,
            Self::IpamNotFound { .. } if verb != "STATUS" => 7,
            Self::IpamFailed { .. } if verb != "STATUS" => 999,
            // For STATUS, all remaining errors mean that the plugin is not available.
            Self::IpamNotFound { .. } | Self::IpamFailed { .. } => 50,
            Self::Unreachable { .. } | Self::ConnectionLost { .. } | Self::NotStarted => {
                if verb == "STATUS" {
                    50
                } else {
                    11
                }
            }
        }
    }

    /// Serializes the error as a CNI error object for `version`, replacing any control characters that came from the
    /// input.
    pub fn json(&self, verb: &OsStr, version: &str) -> String {
        let line = self.to_string().replace(char::is_control, " ");
        let (problem, details) = match line.split_once("; hint: ") {
            Some((problem, hint)) => (problem, Some(format!("hint: {hint}"))),
            None => (line.as_str(), None),
        };

        let message = format!("{problem} [{}]", self.error_code());
        // Serializing strings and an integer cannot fail.
        serde_json::to_string(&ErrorResponse { version, code: self.code(verb), msg: &message, details })
            .unwrap_or_default()
    }
}

/// Describes an error without the "(os error N)" that the standard library appends.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => "run the plugin as root",
        ErrorKind::InvalidInput => "use a socket path of at most 107 bytes",
        _ => "start the daemon (the trunkline service, or `trunkline daemon`)",
    }
}
