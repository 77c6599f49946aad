//! Detects IP address conflicts with other devices on a LAN (RFC 5227).

pub(crate) mod address_check;
mod background;
pub(crate) mod conflicts;
pub(crate) mod duplicates;
mod hooks;
mod lan_listener;
mod listen;
mod listeners;
mod origin;

use std::collections::BTreeMap;
use std::time::Instant;

use model::{EndpointId, MacAddr};
use parking_lot::Mutex;

use crate::managers::probe::duplicates::DuplicateMac;
use crate::managers::probe::lan_listener::LanListener;
use crate::managers::probe::listeners::Listeners;
use crate::managers::probe::origin::Origin;

/// Owns the listeners on parent interfaces and their probe results.
#[derive(Default)]
pub(crate) struct ProbeManager {
    listeners: Listeners,
    /// The latest conflict that was reported for each endpoint, and when. A listener ends with its parent's carrier.
    reported: Mutex<BTreeMap<EndpointId, (String, Instant)>>,
    /// The MAC addresses of running containers for which another machine has answered.
    sightings: Mutex<BTreeMap<MacAddr, DuplicateMac>>,
    origin: Mutex<Origin>,
}

impl ProbeManager {
    /// Closes the listeners that match `filter`, discarding their results. Returns whether any matched.
    pub(crate) fn close_listeners(&self, filter: impl Fn(&LanListener) -> bool) -> bool {
        self.listeners.close(filter)
    }
}
