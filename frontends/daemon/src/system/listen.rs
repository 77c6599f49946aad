//! Creates the daemon's listening sockets or inherits them from systemd.

use std::fs::Permissions;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::process::{PidfdFlags, PidfdGetfdFlags};

use crate::config::Setting;
use crate::{Error, config};

/// A listening socket. `file` is set if the daemon created the socket and must remove it on shutdown.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) listener: UnixListener,
    pub(crate) file: Option<SocketFile>,
}

/// A socket file that this process created, identified by device and inode.
#[derive(Debug)]
pub(crate) struct SocketFile {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl SocketFile {
    /// Records the identity of the file at `path`.
    pub(crate) fn at(path: &Path) -> std::io::Result<Self> {
        let file = std::fs::symlink_metadata(path)?;
        Ok(Self { path: path.into(), device: file.dev(), inode: file.ino() })
    }

    /// Returns whether the file has been neither removed nor replaced.
    pub(crate) fn exists(&self) -> bool {
        std::fs::symlink_metadata(&self.path).is_ok_and(|file| file.dev() == self.device && file.ino() == self.inode)
    }

    /// Removes the socket file, unless another file has replaced it.
    pub(crate) fn remove(self) {
        if !self.exists() {
            return;
        }

        if let Err(error) = std::fs::remove_file(&self.path) {
            tracing::warn!(socket = %self.path.display(), %error, "failed to remove the socket");
        }
    }
}

/// The sockets inherited through systemd socket activation.
#[derive(Debug, Default)]
pub(crate) struct Inherited {
    pub(crate) api: Option<Socket>,
    /// The read-only socket that all users can open.
    pub(crate) public: Option<Socket>,
}

/// The `FileDescriptorName=` of the public socket.
const PUBLIC_FD_NAME: &str = "public";

/// Returns the sockets passed by systemd; see sd_listen_fds(3). The public socket is identified by name, and a socket
/// with any other name is the API socket.
pub(crate) fn inherited() -> Result<Inherited, Error> {
    let invalid = |reason: String| Error::Activation { reason };
    let passed = sd_notify::listen_fds_with_names().map_err(|error| invalid(error.to_string()))?;

    let mut inherited = Inherited::default();
    for (raw, name) in passed {
        let listener = adopt(raw)?;
        let slot = if name == PUBLIC_FD_NAME { &mut inherited.public } else { &mut inherited.api };
        if slot.replace(Socket { listener, file: None }).is_some() {
            return Err(invalid(format!(
                "unexpected extra socket {name:?}; hint: pass one API socket, and at most one socket with \
                 FileDescriptorName={PUBLIC_FD_NAME}"
            )));
        }
    }
    Ok(inherited)
}

/// Fails if another process is listening at `path`.
pub(crate) fn ensure_not_in_use(path: &Path) -> Result<(), Error> {
    match UnixStream::connect(path) {
        Ok(_) => Err(Error::SocketInUse { path: path.into() }),
        Err(_) => Ok(()),
    }
}

/// Binds the TCP metrics listener. Returns `None` if the port is in use, which any local user can arrange.
pub(crate) fn tcp(address: &Setting<SocketAddr>) -> Result<Option<TcpListener>, Error> {
    let error = match TcpListener::bind(address.value) {
        Ok(listener) => return Ok(Some(listener)),
        Err(error) => error,
    };
    if error.kind() == std::io::ErrorKind::AddrInUse {
        tracing::warn!(address = %address.value, %error, "failed to listen for metrics requests; will retry");
        return Ok(None);
    }

    let is_foreign = error.kind() == std::io::ErrorKind::AddrNotAvailable;
    let hint = if is_foreign { "; hint: use an IP address that is assigned to this host" } else { "" };
    Err(config::setting("metrics", &address.place, format!("failed to listen on {}: {error}{hint}", address.value)))
}

/// File mode that restricts a socket to its owner and group.
pub(crate) const GROUP_MODE: u32 = 0o660;
/// File mode that allows all users to connect to a socket.
pub(crate) const WORLD_MODE: u32 = 0o666;

/// Removes a socket that a previous daemon left at `path`. Fails if the file is not a socket or `check_unused` fails.
pub(crate) fn remove_stale(path: &Path, check_unused: impl FnOnce(&Path) -> Result<(), Error>) -> Result<(), Error> {
    let Ok(file) = std::fs::symlink_metadata(path) else { return Ok(()) };
    if !file.file_type().is_socket() {
        return Err(Error::NotASocket { path: path.into() });
    }

    check_unused(path)?;
    std::fs::remove_file(path).map_err(|source| Error::Io {
        operation: "remove the stale socket",
        path: path.into(),
        source,
    })
}

/// Binds a socket at `path` with the given file mode, replacing a stale socket if there is one.
pub(crate) fn bind(path: &Path, mode: u32) -> Result<Socket, Error> {
    let failed = |operation, source| Error::Io { operation, path: path.into(), source };
    remove_stale(path, ensure_not_in_use)?;

    // The umask set by `startup::run` keeps the new socket private until its mode is set.
    let listener = UnixListener::bind(path).map_err(|error| failed("listen on", error))?;
    std::fs::set_permissions(path, Permissions::from_mode(mode))
        .map_err(|error| failed("set permissions on", error))?;
    let file = SocketFile::at(path).map_err(|error| failed("stat", error))?;
    Ok(Socket { listener, file: Some(file) })
}

/// Duplicates a descriptor with pidfd_getfd(2), which verifies that it is open. `from_raw_fd` would be unsafe.
fn duplicate(raw: RawFd) -> rustix::io::Result<OwnedFd> {
    let pidfd = rustix::process::pidfd_open(rustix::process::getpid(), PidfdFlags::empty())?;
    rustix::process::pidfd_getfd(pidfd, raw, PidfdGetfdFlags::empty())
}

fn adopt(raw: RawFd) -> Result<UnixListener, Error> {
    let invalid = |reason: String| Error::Activation { reason };
    let fd = duplicate(raw).map_err(|error| invalid(format!("file descriptor {raw}: {error}")))?;

    let is_unix =
        rustix::net::getsockname(&fd).is_ok_and(|address| address.address_family() == rustix::net::AddressFamily::UNIX);
    let is_listening = rustix::net::sockopt::socket_acceptconn(&fd).unwrap_or(false);
    if !is_unix || !is_listening {
        return Err(invalid(format!(
            "file descriptor {raw} is not a listening Unix socket; hint: use ListenStream=/path"
        )));
    }
    Ok(UnixListener::from(fd))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_is_created_with_mode_and_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let socket = bind(&path, GROUP_MODE).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o660);
        socket.file.unwrap().remove();
        assert!(!path.exists());
    }

    #[test]
    fn remove_keeps_socket_that_was_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let socket = bind(&path, GROUP_MODE).unwrap();
        let moved = directory.path().join("old");
        std::fs::rename(&path, moved).unwrap();
        let _other = UnixListener::bind(&path).unwrap();
        socket.file.unwrap().remove();
        assert!(path.exists());
    }

    #[test]
    fn bind_replaces_only_stale_sockets() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        drop(UnixListener::bind(&path).unwrap());
        let socket = bind(&path, GROUP_MODE).unwrap();
        assert!(matches!(bind(&path, GROUP_MODE), Err(Error::SocketInUse { .. })));
        drop(socket);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "precious").unwrap();
        assert!(matches!(bind(&path, GROUP_MODE), Err(Error::NotASocket { .. })));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    }
}
