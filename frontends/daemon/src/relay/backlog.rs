//! The notifications that Docker has been told are done, but that the daemon has yet to process.
//!
//! They are delivered in order, and before any later call. A file carries them over a restart of the relay or the host,
//! because nothing else would remove a network that Docker deleted in the meantime.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use crate::relay::delivery::{Call, Delivery, Reply};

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
    entries: Mutex<VecDeque<Entry>>,
    added: Notify,
    /// The number of entries that have been delivered.
    delivered: watch::Sender<usize>,
}

impl Backlog {
    /// Loads the calls that an earlier relay left in `directory`, for the API socket `socket`.
    pub(super) fn load(directory: &Path, socket: &Path) -> Self {
        let path = directory.join(FILE);
        let saved = fs::read(&path).ok().and_then(|json| serde_json::from_slice::<Vec<Call>>(&json).ok());
        let deliveries = saved.into_iter().flatten().map(|call| Arc::new(Delivery::new(socket.into(), call)));
        let entries = deliveries.map(|delivery| Entry { delivery, task: None }).collect();
        Self { path, entries: Mutex::new(entries), added: Notify::new(), delivered: watch::Sender::new(0) }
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

    /// Waits until the calls that are queued now have been delivered.
    pub(super) async fn flush(&self) {
        let mut delivered = self.delivered.subscribe();
        let target = *delivered.borrow() + self.entries.lock().len();
        let _ = delivered.wait_for(|count| *count >= target).await;
    }

    /// Delivers the queued calls, and never returns.
    pub(super) async fn deliver(&self) {
        loop {
            let first = self.entries.lock().front_mut().map(|entry| (Arc::clone(&entry.delivery), entry.task.take()));
            // The daemon logs a call that fails, and its audit completes the work.
            match first {
                Some((_, Some(task))) => drop(task.await),
                Some((delivery, None)) => drop(delivery.run().await),
                None => {
                    self.added.notified().await;
                    continue;
                }
            }

            self.entries.lock().pop_front();
            self.save();
            self.delivered.send_modify(|count| *count += 1);
        }
    }

    fn save(&self) {
        let calls: Vec<Call> = self.entries.lock().iter().map(|entry| entry.delivery.call.clone()).collect();
        if let Err(error) = write(&self.path, &calls) {
            tracing::warn!(file = %self.path.display(), %error, "failed to save the queued calls");
            // An outdated file would repeat calls after later ones.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn write(path: &Path, calls: &[Call]) -> io::Result<()> {
    if calls.is_empty() {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }

    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let temporary = path.with_extension("new");
    fs::write(&temporary, serde_json::to_vec(calls)?)?;
    fs::rename(temporary, path)
}
