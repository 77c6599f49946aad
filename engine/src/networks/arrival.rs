//! Waits for a network that another host has only just created.
//!
//! The registry learns of it through the store's watch, which takes a moment to reach a distant host. A script that
//! creates a network on one host and uses it on the next would otherwise fail with `network_not_found`.

use std::time::{Duration, Instant};

use model::Name;

use crate::context::Context;
use crate::schema;

const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until the registry has the network `reference`, if the shared store has one with that name.
///
/// The caller's own lookup reports a network that is still missing afterward.
pub(crate) fn await_network(cx: &Context, reference: &str) {
    let is_known = || cx.registry.lock().network(reference).is_ok();
    if is_known() || cx.records.is_standalone() || cx.records.outage().is_some() {
        return;
    }
    let Ok(name) = Name::try_from(reference.to_owned()) else { return };
    let Ok(Some(entry)) = cx.store.get(&format!("{}{name}/", schema::NETWORK_NAMES)) else { return };

    // Once the watch has passed the name's revision, waiting longer would not help.
    let deadline = Instant::now() + TIMEOUT;
    while !is_known() && cx.records.watched_revision() < Some(entry.revision) && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
}
