//! Access to the system clock, the random number generator and the state of the service manager.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use model::Timestamp;

use crate::Error;

/// The source of the times in records and events. The default is the system's wall clock.
#[derive(Clone, Default)]
pub struct Clock(Option<Arc<dyn Fn() -> Timestamp + Send + Sync>>);

impl Clock {
    /// Creates a clock that gets the time from `now`, which need not keep pace with real time.
    pub fn new(now: impl Fn() -> Timestamp + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(now)))
    }

    /// Returns the time in milliseconds since the Unix epoch.
    pub fn now(&self) -> Timestamp {
        self.0.as_ref().map_or_else(wall_time, |now| now())
    }

    /// Returns how far this clock has at least advanced since `instant`, unless it was set back.
    pub(crate) fn least_advance_since(&self, instant: Instant) -> Duration {
        if self.0.is_none() { instant.elapsed() } else { Duration::ZERO }
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

fn wall_time() -> Timestamp {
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
