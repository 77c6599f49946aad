//! Access to the system clock, the random number generator and the state of the service manager.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use model::Timestamp;

use crate::Error;

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Returns `N` random bytes from the kernel.
pub(crate) fn entropy<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::Internal(format!("failed to get random bytes from the kernel: {error}")))?;
    Ok(bytes)
}

/// Returns whether the machine is neither booting nor shutting down. Without systemd, it is assumed to be running.
pub(crate) fn is_fully_running() -> bool {
    if !Path::new("/run/systemd/system").exists() {
        return true;
    }

    let output = kernel::child::output(Command::new("systemctl").arg("is-system-running"), &[], kernel::child::TIMEOUT);
    let Ok(output) = output else { return false };
    matches!(output.stdout.trim_ascii(), b"running" | b"degraded")
}

/// Returns the time on a monotonic clock that starts with its first use.
pub(crate) fn uptime() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}
