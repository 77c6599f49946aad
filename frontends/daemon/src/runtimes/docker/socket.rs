//! The only way to connect to a container runtime's API.
//!
//! systemd listens on the socket of a Docker that was stopped on purpose, and starts it for any connection. Podman has
//! no daemon to keep stopped, so it may always be asked.

use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::Method;
use model::Runtime;

const MAX_RESPONSE_BYTES: u64 = 64 << 20;

/// A runtime's API socket.
#[derive(Debug, Clone)]
pub(super) struct Socket {
    pub(super) runtime: Runtime,
    path: PathBuf,
    /// Looks for the running daemon behind a path.
    is_running: fn(&Path) -> bool,
    /// Each [`Permit`] holds a reference to the inner value. The clones of a socket share the outer one.
    permits: Arc<Permit>,
}

/// Allows requests to a Docker that cannot be found, for as long as its holder knows that they start nothing.
///
/// From inside a container, neither Docker's process nor its PID file may be visible.
#[derive(Debug, Clone, Default)]
pub struct Permit(Arc<()>);

impl Socket {
    pub(super) fn new(runtime: Runtime, path: PathBuf) -> Self {
        let is_running = if runtime == Runtime::Docker { kernel::docker::may_be_asked } else { |_: &Path| true };
        Self { runtime, path, is_running, permits: Arc::default() }
    }

    pub(super) fn exists(&self) -> bool {
        self.path.exists()
    }

    pub(super) fn display(&self) -> std::path::Display<'_> {
        self.path.display()
    }

    pub(super) fn permit(&self) -> Permit {
        Permit::clone(&self.permits)
    }

    pub(super) fn may_connect(&self) -> bool {
        Arc::strong_count(&self.permits.0) > 1 || (self.is_running)(&self.path)
    }

    /// Connects to the runtime. A stopped Docker refuses, as it would without systemd.
    pub(super) fn connect(&self) -> io::Result<UnixStream> {
        if !self.may_connect() {
            return Err(io::Error::new(ErrorKind::ConnectionRefused, "Docker is not running"));
        }
        UnixStream::connect(&self.path)
    }

    /// Sends a request on a new connection, and returns the body of the response.
    pub(super) fn exchange(&self, timeout: Duration, method: &Method, path: &str, body: &[u8]) -> io::Result<Vec<u8>> {
        let stream = self.connect()?;
        stream.set_read_timeout(Some(timeout))?;

        let mut response = Vec::new();
        api::request(stream, method, path, body)?.take(MAX_RESPONSE_BYTES).read_to_end(&mut response)?;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn stopped_docker_is_asked_only_while_a_permit_exists() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("docker.sock");
        let systemd = UnixListener::bind(&path).unwrap();
        systemd.set_nonblocking(true).unwrap();
        // This machine may have a running Docker of its own.
        let socket = Socket { is_running: |_| false, ..Socket::new(Runtime::Docker, path) };
        let clone = socket.clone();

        let permit = socket.permit();
        clone.connect().unwrap();
        systemd.accept().unwrap();

        drop(permit);
        assert_eq!(clone.connect().unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(systemd.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }
}
