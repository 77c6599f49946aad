//! Records what setup has created, and removes it again after a failure or a signal.

use api::{Client, ClientError, call};
use model::{NetworkId, NetworkSpec};

use super::runtime::Runtime;
use crate::commands::run::signals;
use crate::commands::run::signals::Signals;
use crate::error::Error;
use crate::output;
use crate::output::progress::with_progress;
use crate::session::Session;

/// The changes of this run.
pub(super) struct Changes {
    /// Holds back signals, so that they take effect only between steps.
    signals: Signals,
    network: Option<NetworkId>,
    runtime_networks: Vec<(Runtime, String)>,
    /// Describes the move of an existing network. A failure does not undo it, because the old parent is usually dead.
    moved: Option<String>,
}

impl Changes {
    /// Starts holding back signals. No other thread may be running.
    pub(super) fn new() -> Result<Self, Error> {
        let signals = Signals::new().map_err(|source| Error::Process { operation: "handle signals".into(), source })?;
        Ok(Self { signals, network: None, runtime_networks: Vec::new(), moved: None })
    }

    /// Fails if the process has been asked to stop since the last call.
    pub(super) fn check_signals(&self) -> Result<(), Error> {
        self.signals.check()
    }

    pub(super) fn create_network(&mut self, daemon: &mut Client, spec: &NetworkSpec) -> Result<(), Error> {
        let created = with_progress("Creating the network", || daemon.send(&call::create_network(spec)))?;
        self.network = Some(created.id);
        self.check_signals()
    }

    pub(super) fn record_move(&mut self, description: String) {
        self.moved = Some(description);
    }

    pub(super) fn record_runtime_network(&mut self, runtime: Runtime, name: &str) {
        self.runtime_networks.push((runtime, name.to_owned()));
    }

    /// Removes the network that this run created in `runtime`, if any.
    pub(super) fn undo_runtime(&mut self, runtime: &Runtime) -> Result<(), Error> {
        let Some(index) = self.runtime_networks.iter().position(|(other, _)| other.kind() == runtime.kind()) else {
            return Ok(());
        };
        let (_, name) = self.runtime_networks.remove(index);
        runtime.remove_network(&name)
    }

    /// Keeps the changes, and lets later signals end the process again.
    pub(super) fn keep(self) {
        while self.signals.next().is_some() {}
        signals::unblock();
    }

    /// Prints `error`, removes everything that this run created, and returns the exit code.
    pub(super) fn roll_back(self, session: &Session, error: Error) -> u8 {
        // Ctrl-C also ends the test container, which makes its step fail.
        let error = self.check_signals().err().unwrap_or(error);
        if let Some(line) = error.line() {
            output::print_error(&line);
        }

        match with_progress("Undoing the changes", || self.remove_all(session)) {
            Ok(()) => output::note(self.outcome(&error)),
            Err(error) => output::warn(&format!("failed to remove the new network: {error}")),
        }
        error.code()
    }

    /// Says what remains of this run after `error`.
    fn outcome(&self, error: &Error) -> &str {
        match (&self.moved, error) {
            (Some(moved), _) => moved,
            // The daemon completes a request that it has begun, even after a crash.
            (None, Error::Client(ClientError::ConnectionLost { .. } | ClientError::Unresponsive { .. })) => {
                "The daemon may still have created or moved the network. To find out, run `trunkline network ls`."
            }
            (None, _) => "Nothing was changed.",
        }
    }

    fn remove_all(&self, session: &Session) -> Result<(), Error> {
        for (runtime, name) in &self.runtime_networks {
            runtime.remove_network(name)?;
        }
        if let Some(id) = &self.network {
            session.daemon()?.send(&call::remove_network(id.as_str()))?;
        }
        Ok(())
    }
}
