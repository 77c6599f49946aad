//! Reports a command's exit code to the daemon, using a file as a fallback while the daemon is down.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, Instant};

use api::{Client, ClientError, call};
use kernel::file::{self, Options};
use model::request::ExitReport;
use model::view::SandboxView;

/// How long to retry the daemon before relying on the exit file.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Reports the exit code. Blocks until the daemon has handled the report or the retries time out.
pub(crate) fn exited(socket: &Path, sandbox: &SandboxView, code: u8) {
    // Even if the write fails, the request below can still deliver the exit code.
    let _ = write(&sandbox.exit_file, code);

    let report = ExitReport { code: code.into() };
    let start = Instant::now();
    loop {
        let result = Client::connect(socket)
            .and_then(|mut daemon| daemon.send(&call::sandbox_exited(sandbox.id.as_str(), &report)));
        match result {
            Err(error) if is_retryable(&error) && start.elapsed() < RETRY_TIMEOUT => std::thread::sleep(RETRY_INTERVAL),
            Err(error) if is_retryable(&error) => return,
            // The report was delivered, or the daemon does not know the sandbox.
            _ => break,
        }
    }

    let _ = std::fs::remove_file(&sandbox.exit_file);
}

/// Returns whether the daemon is unreachable or failed in a way that may be temporary.
fn is_retryable(error: &ClientError) -> bool {
    error.is_transient() || error.status() == Some(500)
}

/// Writes the exit file atomically, so that the daemon never reads partial contents.
fn write(path: &Path, code: u8) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }

    file::replace(path, format!("{code}\n").as_bytes(), Options::UNSYNCED)
}
