//! The API's socket: made here, or inherited from the service manager.

use crate::config::{Setting, setting};
use crate::{Error, docker};
use ::docker::Plugin;
use rustix::process::{PidfdFlags, PidfdGetfdFlags};
use std::fs::Permissions;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

/// A listening socket, and the file to remove at the end if we made it.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) listener: UnixListener,
    pub(crate) own: Option<SocketFile>,
}

/// A socket's file that this process made.
#[derive(Debug)]
pub(crate) struct SocketFile {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl SocketFile {
    /// The file that is at `path` now.
    pub(crate) fn at(path: &Path) -> std::io::Result<Self> {
        let file = std::fs::symlink_metadata(path)?;
        Ok(Self { path: path.into(), device: file.dev(), inode: file.ino() })
    }

    /// Removes it, unless another's has taken its place.
    pub(crate) fn remove(self) {
        let same = |m: std::fs::Metadata| m.dev() == self.device && m.ino() == self.inode;
        if std::fs::symlink_metadata(&self.path).is_ok_and(same)
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            tracing::warn!(socket = %self.path.display(), %error, "failed to remove the socket");
        }
    }
}

/// What the service manager passed.
#[derive(Debug, Default)]
pub(crate) struct Inherited {
    /// The API's socket.
    pub(crate) api: Option<Socket>,
    /// The one that everybody may open.
    pub(crate) public: Option<Socket>,
    /// Those of Docker's plugins.
    pub(crate) docker: docker::Sockets,
}

/// What the service manager calls the socket that everybody may open.
const PUBLIC: &str = "public";

/// The sockets passed by the service manager (LISTEN_FDS, sd_listen_fds(3)). Those of Docker's plugins and the public
/// one are told by their names; one may have any other.
pub(crate) fn inherited() -> Result<Inherited, Error> {
    let wrong = |reason: String| Error::Activation { reason };
    let passed = sd_notify::listen_fds_with_names().map_err(|error| wrong(error.to_string()))?;
    let mut inherited = Inherited::default();
    for (raw, name) in passed {
        let listener = adopt(raw)?;
        let again = match Plugin::ALL.into_iter().find(|p| p.descriptor() == name) {
            Some(plugin) => inherited.docker.insert(plugin, listener).is_some(),
            None if name == PUBLIC => inherited.public.replace(Socket { listener, own: None }).is_some(),
            None => inherited.api.replace(Socket { listener, own: None }).is_some(),
        };
        if again {
            return Err(wrong(format!(
                "unexpected extra socket {name:?}; hint: pass one API socket and at most one socket for each of \
                 these FileDescriptorName= values: {PUBLIC}, {}",
                Plugin::ALL.map(Plugin::descriptor).join(", ")
            )));
        }
    }
    Ok(inherited)
}

/// Fails if a daemon answers at `path`.
pub(crate) fn refuse_live(path: &Path) -> Result<(), Error> {
    match UnixStream::connect(path) {
        Ok(_) => Err(Error::SocketInUse { path: path.into() }),
        Err(_) => Ok(()),
    }
}

/// The listener of the metrics.
pub(crate) fn tcp(address: &Setting<SocketAddr>) -> Result<TcpListener, Error> {
    TcpListener::bind(address.value).map_err(|error| {
        let remedy = match error.kind() {
            std::io::ErrorKind::AddrInUse => "; hint: use a different port",
            std::io::ErrorKind::AddrNotAvailable => "; hint: use an IP address that is assigned to this host",
            _ => "",
        };
        setting("metrics", &address.place, format!("failed to listen on {}: {error}{remedy}", address.value))
    })
}

/// Who may open a socket: root and the group of its file, which then may do all that root may.
pub(crate) const GROUP: u32 = 0o660;
/// Everybody.
pub(crate) const EVERYBODY: u32 = 0o666;

/// Makes room for a socket at `path`: a file left behind by a daemon that is gone is removed; what is no socket is an
/// error, and so is one that `refuse` refuses.
pub(crate) fn clear(path: &Path, refuse: impl FnOnce(&Path) -> Result<(), Error>) -> Result<(), Error> {
    match std::fs::symlink_metadata(path) {
        Ok(file) if !file.file_type().is_socket() => Err(Error::NotASocket { path: path.into() }),
        Ok(_) => {
            refuse(path)?;
            let failed = |source| Error::Io { operation: "remove the stale socket", path: path.into(), source };
            std::fs::remove_file(path).map_err(failed)
        }
        Err(_) => Ok(()),
    }
}

/// A socket at `path` with this mode, in place of one that nobody answers at.
pub(crate) fn bind(path: &Path, mode: u32) -> Result<Socket, Error> {
    let failed = |operation| move |source| Error::Io { operation, path: path.into(), source };
    clear(path, refuse_live)?;
    // bind(2) makes the file with the mode 0777 less the process's mask, which lets nobody else in (`service::run`).
    let listener = UnixListener::bind(path).map_err(failed("listen on"))?;
    std::fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed("set permissions on"))?;
    Ok(Socket { listener, own: Some(SocketFile::at(path).map_err(failed("stat"))?) })
}

fn adopt(raw: RawFd) -> Result<UnixListener, Error> {
    let wrong = |reason: String| Error::Activation { reason };
    // A copy of our own descriptor by number: pidfd_getfd(2) checks that it is open, where taking the
    // number itself as owned would have to be believed.
    let duplicate = || -> rustix::io::Result<OwnedFd> {
        let own = rustix::process::pidfd_open(rustix::process::getpid(), PidfdFlags::empty())?;
        rustix::process::pidfd_getfd(own, raw, PidfdGetfdFlags::empty())
    };
    let fd = duplicate().map_err(|error| wrong(format!("file descriptor {raw}: {error}")))?;
    let unix = rustix::net::getsockname(&fd).is_ok_and(|a| a.address_family() == rustix::net::AddressFamily::UNIX);
    let listens = rustix::net::sockopt::socket_acceptconn(&fd).unwrap_or(false);
    if !unix || !listens {
        return Err(wrong(format!(
            "file descriptor {raw} is not a listening Unix socket; hint: use ListenStream=/path"
        )));
    }
    Ok(UnixListener::from(fd))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_and_removal() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let socket = bind(&path, GROUP).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o660);
        socket.own.unwrap().remove();
        assert!(!path.exists());
    }

    #[test]
    fn another_ones_socket_stays() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let socket = bind(&path, GROUP).unwrap();
        let moved = directory.path().join("old");
        std::fs::rename(&path, moved).unwrap();
        let _other = UnixListener::bind(&path).unwrap();
        socket.own.unwrap().remove();
        assert!(path.exists());
    }

    #[test]
    fn stale_is_replaced_and_live_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        drop(UnixListener::bind(&path).unwrap());
        let socket = bind(&path, GROUP).unwrap();
        assert!(matches!(bind(&path, GROUP), Err(Error::SocketInUse { .. })));
        drop(socket);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "precious").unwrap();
        assert!(matches!(bind(&path, GROUP), Err(Error::NotASocket { .. })));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    }
}
