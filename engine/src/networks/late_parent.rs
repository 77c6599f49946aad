//! Lets the first containers wait for a parent interface that appears shortly after boot, such as a USB adapter or a
//! bond. Runtimes try to start a container only once.

use std::time::{Duration, Instant};

use model::Network;

use crate::Error;
use crate::context::Context;
use crate::networks::{local_parent, parent};

/// How long after the daemon's start a parent is expected. Docker serves no commands at boot while a container waits.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Records the networks whose parent is missing or down at startup.
pub(crate) fn note_late_parents(cx: &Context) {
    let networks: Vec<Network> = cx.registry.lock().ready_networks().cloned().collect();
    let deadline = Instant::now() + GRACE_PERIOD;
    let late =
        networks.into_iter().filter(|network| !is_usable(cx, network)).map(|network| (network.id, deadline)).collect();
    cx.registry.lock().late_parents = late;
}

/// Returns `network` with the current name of its parent on this host, after waiting for a parent that is late.
pub(crate) fn await_parent(cx: &Context, network: Network) -> Result<Network, Error> {
    let mut network = with_current_parent(cx, network)?;
    let deadline = cx.registry.lock().late_parents.get(&network.id).copied();
    let Some(deadline) = deadline else { return Ok(network) };

    if must_wait(cx, &network, deadline) {
        tracing::info!(network = %network.name, "waiting for the parent interface");
    }
    while must_wait(cx, &network, deadline) {
        std::thread::sleep(POLL_INTERVAL);
        network = with_current_parent(cx, network)?;
    }
    Ok(network)
}

fn with_current_parent(cx: &Context, network: Network) -> Result<Network, Error> {
    local_parent::with_local_parent(cx, parent::track_parent_altname(cx, network))
}

fn must_wait(cx: &Context, network: &Network, deadline: Instant) -> bool {
    Instant::now() < deadline && !cx.threads.is_stopping() && !is_usable(cx, network)
}

/// Returns whether the network's parent is up, or is one that the first attach creates.
fn is_usable(cx: &Context, network: &Network) -> bool {
    let Some(parent) = &network.parent else { return true };
    if network.has_own_dummy() {
        return true;
    }

    let Ok(link) = cx.kernel.host_link(parent) else { return true };
    if let Some(link) = link {
        return link.up;
    }

    let requested = cx.registry.lock().current_parent(network);
    let lower = requested.base().and_then(|name| cx.kernel.host_link(name).unwrap_or_default());
    let is_recorded = cx.registry.lock().parents().contains_key(parent);
    cx.records.provisions_on_first_use() && !is_recorded && lower.is_some_and(|lower| lower.up)
}
