//! Fatal errors of the daemon.

use std::io;
use std::path::PathBuf;

use model::ErrorCode;

/// An error that prevents the daemon from starting or running.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting has an invalid value or conflicts with another setting.
    #[error("invalid setting {name} in {place}: {reason}")]
    Setting {
        /// Name of the setting.
        name: String,
        /// Source of the setting: the command line, the environment or a file path.
        place: String,
        /// Description of the problem, with an optional hint.
        reason: String,
    },
    /// The configuration file could not be read or parsed.
    #[error("failed to read configuration file {}: {reason}", path.display())]
    File {
        /// Path of the configuration file.
        path: PathBuf,
        /// The I/O or TOML error message.
        reason: String,
    },
    /// Another daemon is listening on the socket.
    #[error(
        "another daemon is already listening on {}; hint: stop it, or use a different --socket, --state-dir and \
         --run-dir",
        path.display()
    )]
    SocketInUse {
        /// Path of the socket.
        path: PathBuf,
    },
    /// A file that is not a socket exists at the socket's path.
    #[error(
        "failed to listen on {}: the file exists and is not a socket; hint: remove it or use a different --socket",
        path.display()
    )]
    NotASocket {
        /// Path of the conflicting file.
        path: PathBuf,
    },
    /// systemd passed an unexpected socket, or a descriptor that is not a listening Unix socket.
    #[error("systemd socket activation failed: {reason}")]
    Activation {
        /// Description of the problem, with an optional hint.
        reason: String,
    },
    /// An operation on a file, directory or socket failed.
    #[error("failed to {operation} {}: {source}", path.display())]
    Io {
        /// The failed operation as a verb phrase, such as "create directory".
        operation: &'static str,
        /// Path of the file, directory or socket.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The runtime, a thread, a signal handler or a listener could not be set up.
    #[error("failed to {operation}: {source}")]
    Server {
        /// The failed operation as a verb phrase, such as "start a thread".
        operation: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The netlink socket could not be opened.
    #[error("failed to open a netlink socket: {0}")]
    Kernel(#[from] kernel::Error),
    /// The store could not be opened, for example because another daemon has locked it.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The files of the managed cluster are unusable.
    #[error(transparent)]
    Cluster(#[from] ::cluster::Error),
    /// The engine failed to load or recover its state.
    #[error(transparent)]
    Engine(Box<engine::Error>),
}

impl Error {
    /// Returns the stable code of this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Setting { .. } | Self::File { .. } => ErrorCode::InvalidConfig,
            Self::Io { .. } => ErrorCode::IoError,
            Self::Kernel(_) => ErrorCode::KernelError,
            Self::Store(error) => engine::store_error_code(error),
            Self::Cluster(error) => error.code,
            Self::Engine(error) => error.code(),
            _ => ErrorCode::DaemonFailed,
        }
    }
}

impl From<engine::Error> for Error {
    fn from(error: engine::Error) -> Self {
        Self::Engine(Box::new(error))
    }
}
