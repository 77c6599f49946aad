//! Shows that the daemon makes progress: to its clients through [`api::heartbeat`], and to systemd's watchdog.
//!
//! The evidence involves neither the disk nor the store, because a restart does not help if those are slow or absent.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use engine::Engine;
use parking_lot::Mutex;
use sd_notify::NotifyState;
use tokio::runtime::Handle;

use crate::system::process;

/// How long the main thread may sleep or spin while it starts or stops an engine. All of its waits are shorter.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// How long the units that are ordered after the daemon, such as Docker, wait for it to be ready.
const MAX_BOOT_DELAY: Duration = Duration::from_secs(5);

/// The engine and the runtime that serve requests.
type Serving = Mutex<Option<(Arc<Engine>, Handle)>>;

/// The heartbeat, which ends when this value is dropped.
pub(crate) struct Heartbeat {
    path: PathBuf,
    serving: Arc<Serving>,
    _stop: mpsc::Sender<()>,
}

impl Heartbeat {
    /// Starts the heartbeat of the API socket `socket`.
    ///
    /// If systemd holds the socket (`is_inherited`), clients can wait there, so a slow start is reported as complete.
    pub(crate) fn start(socket: &Path, is_inherited: bool) -> io::Result<Self> {
        let path = api::heartbeat::path(socket);
        let file = create(&path)
            .inspect_err(|error| tracing::warn!(file = %path.display(), %error, "failed to create the heartbeat file"))
            .ok();

        let serving = Arc::default();
        let (stop, stopped) = mpsc::channel();
        let pulse = Pulse {
            file,
            serving: Arc::downgrade(&serving),
            has_watchdog: sd_notify::watchdog_enabled().is_some(),
            ready_at: is_inherited.then(|| Instant::now() + MAX_BOOT_DELAY),
            switches: String::new(),
            last_activity: Instant::now(),
        };
        std::thread::Builder::new().name("heartbeat".into()).spawn(move || pulse.run(&stopped))?;
        Ok(Self { path, serving, _stop: stop })
    }

    /// Runs `serve`, during which the heartbeat depends on `engine` and `runtime` instead of the main thread.
    pub(crate) fn while_serving<T>(&self, engine: &Arc<Engine>, runtime: &Handle, serve: impl FnOnce() -> T) -> T {
        *self.serving.lock() = Some((Arc::clone(engine), runtime.clone()));
        let outcome = serve();
        *self.serving.lock() = None;
        outcome
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn create(path: &Path) -> io::Result<File> {
    // The socket may be in a directory such as /tmp, where a symbolic link must not be followed.
    let _ = fs::remove_file(path);
    let mut file = File::create_new(path)?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    // A daemon in a container gets the same PID every time.
    let started = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    file.write_all(format!("{} {started}\n", std::process::id()).as_bytes())?;
    Ok(file)
}

/// The state of the heartbeat thread.
struct Pulse {
    file: Option<File>,
    serving: Weak<Serving>,
    has_watchdog: bool,
    /// When to tell systemd that the daemon is ready, unless that has been done.
    ready_at: Option<Instant>,
    /// The main thread's voluntary context switches, as /proc last showed them.
    switches: String,
    last_activity: Instant,
}

impl Pulse {
    fn run(mut self, stopped: &mpsc::Receiver<()>) {
        while stopped.recv_timeout(api::heartbeat::INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if self.ready_at.take_if(|at| Instant::now() >= *at).is_some() {
                process::notify(NotifyState::Ready);
            }
            if !self.has_progress() {
                continue;
            }

            if self.has_watchdog {
                process::notify(NotifyState::Watchdog);
            }
            if let Some(file) = &self.file {
                let _ = file.set_modified(SystemTime::now());
            }
        }
    }

    /// Returns whether the daemon makes progress. May block for as long as it does not.
    fn has_progress(&mut self) -> bool {
        let Some(serving) = self.serving.upgrade() else { return false };
        if let Some((engine, runtime)) = &*serving.lock() {
            // Every request needs both of these.
            let _ = runtime.block_on(runtime.spawn(async {}));
            engine.ping();
            self.ready_at = None;
            self.last_activity = Instant::now();
            return true;
        }

        // Without /proc, nothing shows that the daemon is hung.
        let Ok(status) = fs::read_to_string("/proc/self/status") else { return true };
        // A thread that spins is preempted too, so only voluntary switches count.
        let switches: String = status.lines().filter(|line| line.starts_with("voluntary_ctxt_switches")).collect();
        if switches != self.switches || is_any_thread_waiting_for_io() {
            self.switches = switches;
            self.last_activity = Instant::now();
        }
        self.last_activity.elapsed() < MAX_SLEEP
    }
}

fn is_any_thread_waiting_for_io() -> bool {
    let mut threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    threads.any(|thread| fs::read_to_string(thread.path().join("status")).is_ok_and(|text| text.contains("State:\tD")))
}
