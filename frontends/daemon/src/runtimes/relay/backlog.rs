//! The notifications that Docker has been told are done, but that the daemon has yet to process.
//!
//! They are delivered in order, and before any later call, unless one is stuck in a live daemon. A file carries them
//! over a restart of the relay or the host, because nothing else would remove a network that Docker deleted meanwhile.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use api::heartbeat::Monitor;
use kernel::file::{self, Options};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::runtimes::relay::delivery::{Call, Delivery, POLL_INTERVAL, Reply};
use crate::runtimes::relay::dispatch::{NOTIFICATION_LIMIT, NOTIFICATION_PATIENCE};

const FILE: &str = "docker-backlog.json";

/// A delivery that runs by itself.
pub(super) type Task = JoinHandle<Option<Reply>>;

struct Entry {
    delivery: Arc<Delivery>,
    /// Set if the delivery began before the call was queued.
    task: Option<Task>,
}

pub(super) struct Backlog {
    path: PathBuf,
    /// The daemon's API socket.
    socket: PathBuf,
    entries: Mutex<VecDeque<Entry>>,
    /// The calls that no longer hold up later ones. They stay in the file until the daemon has answered.
    stuck: Mutex<Vec<Arc<Delivery>>>,
    added: Notify,
    saved: Notify,
    /// The number of entries that have been delivered or are stuck.
    delivered: watch::Sender<usize>,
}

impl Backlog {
    /// Loads the calls that an earlier relay left in `directory`, for the API socket `socket`.
    pub(super) fn load(directory: &Path, socket: &Path) -> Self {
        let path = directory.join(FILE);
        let calls = match read(&path) {
            Ok(calls) => calls,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => {
                let kept = path.with_extension("damaged");
                tracing::error!(file = %kept.display(), %error, "failed to load the queued calls; setting them aside");
                let _ = fs::rename(&path, kept);
                Vec::new()
            }
        };

        let deliveries = calls.into_iter().map(|call| Arc::new(Delivery::new(socket.into(), call)));
        let entries = deliveries.map(|delivery| Entry { delivery, task: None }).collect();
        Self {
            path,
            socket: socket.into(),
            entries: Mutex::new(entries),
            stuck: Mutex::default(),
            added: Notify::new(),
            saved: Notify::new(),
            delivered: watch::Sender::new(0),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    /// Returns why the first call could not be delivered, if that is known.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.entries.lock().front()?.delivery.progress().obstacle
    }

    /// Queues a call. Pass the `task` that is already delivering it, so that the daemon never runs it twice at once.
    pub(super) fn push(&self, delivery: Arc<Delivery>, task: Option<Task>) {
        let Call { plugin, method, .. } = &delivery.call;
        tracing::info!(plugin, method, "queued a call until the daemon responds");
        self.entries.lock().push_back(Entry { delivery, task });
        self.save();
        self.added.notify_one();
    }

    /// Waits until the calls that are queued now have been delivered or are stuck.
    pub(super) async fn flush(&self) {
        let mut delivered = self.delivered.subscribe();
        let target = *delivered.borrow() + self.entries.lock().len();
        let _ = delivered.wait_for(|count| *count >= target).await;
    }

    /// Delivers the queued calls, and never returns.
    pub(super) async fn deliver(self: Arc<Self>) {
        loop {
            let first = self.entries.lock().front_mut().map(|entry| (Arc::clone(&entry.delivery), entry.task.take()));
            let Some((delivery, task)) = first else {
                self.added.notified().await;
                continue;
            };

            let running = Arc::clone(&delivery);
            let mut task = task.unwrap_or_else(|| tokio::spawn(async move { running.run().await }));
            // The daemon logs a call that fails, and its audit completes the work.
            let is_stuck = tokio::select! {
                _ = &mut task => false,
                () = self.await_stuck(&delivery) => true,
            };
            if is_stuck {
                self.finish_in_background(delivery, task);
            }

            self.entries.lock().pop_front();
            self.save();
            self.delivered.send_modify(|count| *count += 1);
        }
    }

    /// Waits until a daemon that has a heartbeat has worked on `delivery` for [`NOTIFICATION_LIMIT`].
    async fn await_stuck(&self, delivery: &Delivery) {
        let mut heartbeat = Monitor::new(&self.socket);
        loop {
            sleep(POLL_INTERVAL).await;
            let is_alive = heartbeat.silence() < NOTIFICATION_PATIENCE;
            let progress = delivery.progress();
            let is_overdue = progress.sent_at.is_some_and(|at| at.elapsed() >= NOTIFICATION_LIMIT);
            if is_alive && progress.is_in_daemon && is_overdue {
                return;
            }
        }
    }

    fn finish_in_background(self: &Arc<Self>, delivery: Arc<Delivery>, task: Task) {
        let Call { plugin, method, .. } = &delivery.call;
        tracing::warn!(plugin, method, "the daemon is stuck on a call; letting later ones pass");
        self.stuck.lock().push(Arc::clone(&delivery));

        let backlog = Arc::clone(self);
        tokio::spawn(async move {
            let _ = task.await;
            backlog.stuck.lock().retain(|other| !Arc::ptr_eq(other, &delivery));
            backlog.save();
        });
    }

    /// Syncs the file after it has changed, and never returns. No call waits for this, because the disk may be slow.
    pub(super) async fn sync_changes(self: Arc<Self>) {
        loop {
            self.saved.notified().await;
            let path = self.path.clone();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || sync(&path)).await {
                tracing::warn!(file = %self.path.display(), %error, "failed to sync the queued calls");
            }
        }
    }

    fn save(&self) {
        let mut calls: Vec<Call> = self.stuck.lock().iter().map(|delivery| delivery.call.clone()).collect();
        calls.extend(self.entries.lock().iter().map(|entry| entry.delivery.call.clone()));
        if let Err(error) = write(&self.path, &calls) {
            tracing::warn!(file = %self.path.display(), %error, "failed to save the queued calls");
            // An outdated file would repeat calls after later ones.
            let _ = fs::remove_file(&self.path);
        }
        self.saved.notify_one();
    }
}

fn read(path: &Path) -> io::Result<Vec<Call>> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

/// Makes the file's contents, or its absence, durable.
fn sync(path: &Path) -> io::Result<()> {
    if let Ok(file) = fs::File::open(path) {
        file.sync_data()?;
    }
    let Some(directory) = path.parent() else { return Ok(()) };
    fs::File::open(directory)?.sync_all()
}

fn write(path: &Path, calls: &[Call]) -> io::Result<()> {
    if calls.is_empty() {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }

    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    file::replace(path, &serde_json::to_vec(calls)?, Options::UNSYNCED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_file_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        fs::write(&path, "[{").unwrap();
        assert!(Backlog::load(directory.path(), Path::new("api.sock")).is_empty());
        assert_eq!(fs::read_to_string(path.with_extension("damaged")).unwrap(), "[{");
    }
}
