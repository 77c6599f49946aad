//! Sockets that keep published ports from the host's other programs.

use kernel::PortReservation;
use model::EndpointId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The sockets, by the endpoints whose ports they keep. None: another program has a port that the endpoint publishes.
#[derive(Debug, Default)]
pub(crate) struct HeldPorts(Mutex<BTreeMap<EndpointId, Option<Vec<PortReservation>>>>);

impl HeldPorts {
    fn all(&self) -> MutexGuard<'_, BTreeMap<EndpointId, Option<Vec<PortReservation>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes what an endpoint's ports are kept by.
    pub(crate) fn set(&self, endpoint: &EndpointId, sockets: Option<Vec<PortReservation>>) {
        self.all().insert(endpoint.clone(), sockets);
    }

    pub(crate) fn has(&self, endpoint: &EndpointId) -> bool {
        self.all().get(endpoint).is_some_and(Option::is_some)
    }

    pub(crate) fn release(&self, endpoint: &EndpointId) {
        self.all().remove(endpoint);
    }

    /// The endpoints that wait for a port which another program has.
    pub(crate) fn waiting(&self) -> Vec<EndpointId> {
        self.all().iter().filter(|(_, sockets)| sockets.is_none()).map(|(id, _)| id.clone()).collect()
    }
}
