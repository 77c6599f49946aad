//! Waits for the daemon to apply a cluster command, and shows progress meanwhile.

use std::time::{Duration, Instant};

use api::call;
use api::call::Call;
use model::cluster::{ClusterView, Outcome};

use crate::error::Error;
use crate::output;
use crate::output::progress::with_progress;
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for the store's members to take their roles, which includes giving up on one that does not start.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of status requests that may fail while the daemon switches modes.
const RETRIES: usize = 20;

/// Sends a request that makes the daemon switch modes, and returns the status after the switch.
pub(super) fn switch(session: &Session, activity: &str, request: &Call<Outcome>) -> Result<ClusterView, Error> {
    let (outcome, view) = with_progress(activity, || {
        let outcome = session.daemon()?.send(request)?;
        poll(session, |view| !view.switching).map(|view| (outcome, view))
    })?;

    for warning in &outcome.warnings {
        output::warn(warning);
    }
    if let Some(error) = view.switch_error {
        return Err(Error::Switch(error));
    }
    Ok(view)
}

/// Waits until every host has its role. The daemons continue by themselves if that takes too long.
pub(super) fn until_converged(session: &Session) -> Result<ClusterView, Error> {
    let start = Instant::now();
    let view = with_progress("Waiting for the store's members", || {
        poll(session, |view| view.converged || start.elapsed() > CONVERGE_TIMEOUT)
    })?;
    if !view.converged {
        output::warn("the store's members are still changing; hint: check `trunkline cluster status`");
    }
    Ok(view)
}

fn poll(session: &Session, is_done: impl Fn(&ClusterView) -> bool) -> Result<ClusterView, Error> {
    let mut retries = 0;
    loop {
        match fetch_status(session) {
            Ok(view) if is_done(&view) => return Ok(view),
            Ok(_) => {}
            Err(Error::Client(error)) if error.is_transient() && retries < RETRIES => retries += 1,
            Err(error) => return Err(error),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn fetch_status(session: &Session) -> Result<ClusterView, Error> {
    Ok(session.daemon()?.send(&call::cluster())?)
}
