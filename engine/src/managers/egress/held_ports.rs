//! Sockets that reserve published ports, so that other processes cannot bind them.

use kernel::PortReservation;
use model::EndpointId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The port reservations of each endpoint. `None` means that another process is using one of its ports.
#[derive(Debug, Default)]
pub(crate) struct HeldPorts(Mutex<BTreeMap<EndpointId, Option<Vec<PortReservation>>>>);

impl HeldPorts {
    /// Stores an endpoint's reservations, or `None` if reserving its ports failed.
    pub(crate) fn set(&self, endpoint: &EndpointId, sockets: Option<Vec<PortReservation>>) {
        self.0.lock().insert(endpoint.clone(), sockets);
    }

    pub(crate) fn has(&self, endpoint: &EndpointId) -> bool {
        self.0.lock().get(endpoint).is_some_and(Option::is_some)
    }

    pub(crate) fn release(&self, endpoint: &EndpointId) {
        self.0.lock().remove(endpoint);
    }

    /// Returns the endpoints whose ports could not be reserved.
    pub(crate) fn waiting(&self) -> Vec<EndpointId> {
        self.0.lock().iter().filter(|(_, sockets)| sockets.is_none()).map(|(id, _)| id.clone()).collect()
    }
}
