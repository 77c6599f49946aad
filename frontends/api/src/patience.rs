//! Waits for a response for as long as the daemon shows signs of life.

use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::heartbeat::{self, Monitor};

/// How long a client waits without a heartbeat. A restart takes less.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long the daemon then has to answer on another connection.
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection to the daemon whose first read fails with `TimedOut` if the daemon is absent or hung.
pub(crate) struct Connection {
    stream: Arc<UnixStream>,
    /// The daemon's socket, until the response begins, or `None` to wait without a limit.
    watched: Option<PathBuf>,
}

impl Connection {
    pub(crate) fn new(stream: Arc<UnixStream>, watched: Option<PathBuf>) -> Self {
        Self { stream, watched }
    }

    fn read_while_alive(&mut self, socket: &Path, buffer: &mut [u8]) -> io::Result<usize> {
        let mut monitor = Monitor::new(socket);
        loop {
            match self.stream.as_ref().read(buffer) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                result => return result,
            }

            if monitor.silence() >= PATIENCE {
                // The public socket has no heartbeat file, and neither has one that is mounted into a container.
                ping(socket).map_err(|_| ErrorKind::TimedOut)?;
                monitor = Monitor::new(socket);
            }
        }
    }
}

fn ping(socket: &Path) -> io::Result<()> {
    let stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(PING_TIMEOUT))?;
    crate::http::exchange(stream, &ureq_proto::http::Method::GET, crate::path::VERSION, &[]).map(drop)
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(socket) = self.watched.take() else { return self.stream.as_ref().read(buffer) };

        self.stream.set_read_timeout(Some(heartbeat::INTERVAL))?;
        let result = self.read_while_alive(&socket, buffer);
        self.stream.set_read_timeout(None)?;
        result
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.as_ref().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.as_ref().flush()
    }
}
