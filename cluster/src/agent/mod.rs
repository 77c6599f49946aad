//! The background work of a host in a managed cluster.

mod clients;
mod coordinator;
mod discovery;
mod follower;
pub(crate) mod maintenance;
mod queries;
mod requests;
mod sources;
mod standby;
mod view;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use view::View;

use crate::control::query::Queries;
use crate::error::{Error, Result};
use crate::node::Node;

/// The data that the agent's threads share.
struct Shared {
    node: Arc<Node>,
    view: View,
    stopping: Mutex<bool>,
    stopped: Condvar,
}

impl Shared {
    /// Sleeps for `time`. Returns false as soon as the agent is stopping.
    fn pause(&self, time: Duration) -> bool {
        let mut stopping = self.stopping.lock();
        self.stopped.wait_while_for(&mut stopping, |stopping| !*stopping, time);
        !*stopping
    }
}

/// The running threads. Dropping this stops them, but not etcd.
pub(crate) struct Agent {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Agent {
    pub(crate) fn start(node: Arc<Node>, queries: Arc<Queries>) -> Result<Self> {
        let shared = Shared { node, view: View::default(), stopping: Mutex::new(false), stopped: Condvar::new() };
        let mut agent = Self { shared: Arc::new(shared), threads: Vec::new() };

        // The port opens first, because the other hosts probe it as soon as the follower has announced this host.
        let port = requests::Port::open(&agent.shared.node, queries);
        agent.spawn("cluster-tasks", move |shared| maintenance::run(shared, port))?;
        agent.spawn("cluster-follow", follower::run)?;
        agent.spawn("cluster-members", coordinator::run)?;
        agent.spawn("cluster-sources", sources::run)?;
        Ok(agent)
    }

    fn spawn(&mut self, name: &str, work: impl FnOnce(&Shared) + Send + 'static) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let thread = thread::Builder::new().name(name.into()).spawn(move || work(&shared));
        self.threads.push(thread.map_err(Error::internal("start a thread"))?);
        Ok(())
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        *self.shared.stopping.lock() = true;
        self.shared.stopped.notify_all();
        self.shared.node.close();

        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("cluster thread panicked");
            }
        }
    }
}

/// Logs the failures of a repeated task, but not the same one twice in a row.
#[derive(Default)]
struct Reporter(Option<Error>);

impl Reporter {
    /// Returns whether the task succeeded.
    fn check(&mut self, task: &str, outcome: Result<()>) -> bool {
        if let Err(error) = &outcome
            && self.0.as_ref() != Some(error)
            && error.code != model::ErrorCode::Busy
        {
            tracing::warn!(%error, "failed to {task}; will retry");
        }

        self.0 = outcome.err();
        self.0.is_none()
    }
}
