//! Failures of the way to the daemon, with the codes of the CNI specification.

use alloc::string::String;
use rustix::io::Errno;
use serde::Serialize;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Standard input.
    #[error("failed to read the network configuration: {}", reason(*.0))]
    Input(Errno),
    /// More than the daemon takes.
    #[error("invalid network configuration: the configuration and CNI variables exceed {largest} bytes")]
    TooLarge {
        /// What it takes.
        largest: usize,
    },
    /// Of the configuration not even the way to the daemon can be read.
    #[error("failed to parse the network configuration: {0}")]
    Configuration(String),
    /// Nobody listens on the socket, or not to us.
    #[error("failed to connect to the daemon at {socket}: {}; hint: {}", reason(*errno), remedy(*errno))]
    Unreachable {
        /// The socket.
        socket: String,
        /// The kernel's reason.
        errno: Errno,
    },
    /// The connection ended before the answer did.
    #[error(
        "lost the connection to the daemon at {socket}: {}; hint: check the daemon log",
        errno.map_or("incomplete response", reason)
    )]
    Broken {
        /// The socket.
        socket: String,
        /// The kernel's reason; none: it was closed.
        errno: Option<Errno>,
    },
    /// The daemon rejects all requests because its startup failed.
    #[error("the daemon failed to start; hint: run `trunkline status` to see why")]
    NotStarted,
    /// The daemon does not know of such calls.
    #[error("the running daemon is older than this plugin; hint: restart the daemon")]
    Older,
    /// The answer is none that this program knows.
    #[error(
        "failed to parse the daemon's response: {0}; hint: check that the plugin and the daemon are the same version"
    )]
    Answer(String),
}

/// The specification's error.
#[derive(Serialize)]
struct Told<'a> {
    #[serde(rename = "cniVersion")]
    version: &'a str,
    code: u32,
    msg: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<String>,
}

impl Error {
    /// Returns the name of the matching `model::ErrorCode`. This crate is `no_std` and cannot depend on `model`.
    fn error_code(&self) -> &'static str {
        match self {
            Self::Input(_) => "io_error",
            Self::TooLarge { .. } => "request_too_large",
            Self::Configuration(_) => "invalid_config",
            Self::Unreachable { errno: Errno::ACCESS | Errno::PERM, .. } => "permission_denied",
            Self::Unreachable { .. } | Self::Broken { .. } => "daemon_unreachable",
            Self::NotStarted => "daemon_failed",
            Self::Older => "unknown_route",
            Self::Answer(_) => "invalid_response",
        }
    }

    /// Whether the daemon is away: nothing is known of the call.
    pub fn is_away(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Broken { .. })
    }

    /// The specification's code. 50 is STATUS's word for what others are to try again.
    fn code(&self, verb: &[u8]) -> u32 {
        match self {
            Self::Input(_) => 5,
            Self::Configuration(_) | Self::Answer(_) => 6,
            Self::TooLarge { .. } => 7,
            Self::Unreachable { .. } | Self::Broken { .. } | Self::Older | Self::NotStarted if verb == b"STATUS" => 50,
            Self::Unreachable { .. } | Self::Broken { .. } | Self::Older | Self::NotStarted => 11,
        }
    }

    /// As the runtime reads it, one line without escape sequences that a configuration smuggled in. `version` is the
    /// configuration's, as it was given.
    pub fn json(&self, verb: &[u8], version: &str) -> String {
        let line = alloc::format!("{self}").replace(char::is_control, " ");
        let (problem, details) = match line.split_once("; hint: ") {
            Some((problem, hint)) => (problem, Some(alloc::format!("hint: {hint}"))),
            None => (line.as_str(), None),
        };
        let message = alloc::format!("{problem} [{}]", self.error_code());
        // A struct of texts and a number can always be expressed.
        serde_json::to_string(&Told { version, code: self.code(verb), msg: &message, details }).unwrap_or_default()
    }
}

/// The kernel's words for what may happen to a socket or a stream; without libc nobody else knows them.
fn reason(errno: Errno) -> &'static str {
    match errno {
        Errno::NOENT => "No such file or directory",
        Errno::CONNREFUSED => "Connection refused",
        Errno::ACCESS | Errno::PERM => "Permission denied",
        Errno::NOTDIR => "Not a directory",
        Errno::NAMETOOLONG | Errno::INVAL => "Socket path too long",
        Errno::PROTOTYPE => "Not a stream socket",
        Errno::MFILE | Errno::NFILE => "Too many open files",
        Errno::CONNRESET => "Connection reset by peer",
        Errno::PIPE => "Broken pipe",
        Errno::BADF => "Bad file descriptor",
        Errno::ISDIR => "Is a directory",
        Errno::IO => "Input/output error",
        Errno::NOMEM | Errno::NOBUFS => "Cannot allocate memory",
        _ => "Unexpected system error",
    }
}

fn remedy(errno: Errno) -> &'static str {
    match errno {
        Errno::ACCESS | Errno::PERM => "run the plugin as root",
        _ => "start the daemon with `systemctl start trunkline` or `trunkline daemon`",
    }
}
