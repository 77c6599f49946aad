//! Sockets that keep published ports from the host's other programs.

use kernel::PortReservation;
use model::EndpointId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The sockets, by the endpoints whose ports they keep. None: another program has a port that the endpoint publishes.
#[derive(Debug, Default)]
pub(crate) struct HeldPorts(Mutex<BTreeMap<EndpointId, Option<Vec<PortReservation>>>>);

impl HeldPorts {
    /// Notes what an endpoint's ports are kept by.
    pub(crate) fn set(&self, endpoint: &EndpointId, sockets: Option<Vec<PortReservation>>) {
        self.0.lock().insert(endpoint.clone(), sockets);
    }

    pub(crate) fn has(&self, endpoint: &EndpointId) -> bool {
        self.0.lock().get(endpoint).is_some_and(Option::is_some)
    }

    pub(crate) fn release(&self, endpoint: &EndpointId) {
        self.0.lock().remove(endpoint);
    }

    /// The endpoints that wait for a port which another program has.
    pub(crate) fn waiting(&self) -> Vec<EndpointId> {
        self.0.lock().iter().filter(|(_, sockets)| sockets.is_none()).map(|(id, _)| id.clone()).collect()
    }
}
