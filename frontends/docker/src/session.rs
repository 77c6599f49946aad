//! Carries what one of Docker's requests reveals over to the next, which omits it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use model::Container;
use parking_lot::Mutex;

/// How long an announced network counts as being created, in case Docker gives up on it.
const CREATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that all plugins share. It is needed only for a moment, so it does not survive a restart.
#[derive(Debug, Default)]
pub struct Session {
    /// When Docker announced the networks on a LAN that it has yet to create.
    lans: Mutex<Vec<Instant>>,
    /// The driver options of the networks for which Docker was told not to invent a gateway, and when.
    declined_gateways: Mutex<BTreeMap<BTreeMap<String, String>, Instant>>,
    /// The containers that Docker named when it requested these addresses, until it creates their endpoints.
    named: Mutex<BTreeMap<IpAddr, Container>>,
}

impl Session {
    pub(crate) fn announce_lan(&self) {
        self.lans.lock().push(Instant::now());
    }

    pub(crate) fn finish_lan(&self) {
        self.lans.lock().pop();
    }

    /// Returns whether a pool is probably requested for a network on a LAN.
    pub(crate) fn expects_lan(&self) -> bool {
        let mut lans = self.lans.lock();
        lans.retain(|announced| announced.elapsed() < CREATION_TIMEOUT);
        !lans.is_empty()
    }

    pub(crate) fn decline_gateway(&self, options: BTreeMap<String, String>) {
        let mut declined = self.declined_gateways.lock();
        declined.retain(|_, since| since.elapsed() < CREATION_TIMEOUT);
        declined.insert(options, Instant::now());
    }

    /// Returns and forgets whether Docker was told not to invent a gateway for the network with these `options`.
    pub(crate) fn take_declined_gateway(&self, options: &BTreeMap<String, String>) -> bool {
        self.declined_gateways.lock().remove(options).is_some()
    }

    pub(crate) fn name_address(&self, address: IpAddr, container: Container) {
        self.named.lock().insert(address, container);
    }

    /// Returns and forgets the container for which `address` was requested.
    pub(crate) fn take_container(&self, address: IpAddr) -> Option<Container> {
        self.named.lock().remove(&address)
    }
}
