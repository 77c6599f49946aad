//! Runs a multicast DNS responder for each network that has `mdns`. The protocol is in [`dns_core::mdns`].

mod link;
pub(crate) mod lookup;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dns_core::mdns::Responder;
use link::Link;
use model::dns::{DnsEndpoint, DnsListener};
use model::mdns::MdnsStatus;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::fd_store;
use crate::service::Service;

/// The owners of contested labels, by network. See [`Responder::owners`].
pub(crate) type Owners = BTreeMap<String, BTreeMap<String, String>>;

/// The responders, by network name.
pub(crate) struct Mdns {
    start: Instant,
    lans: Mutex<BTreeMap<String, Lan>>,
}

struct Lan {
    responder: Responder,
    link: Option<Link>,
}

impl Lan {
    fn new(owners: BTreeMap<String, String>, now: Duration) -> Self {
        Self { responder: Responder::new(owners, getrandom::u64().unwrap_or_default(), now), link: None }
    }

    fn flush(&mut self, now: Duration) {
        let frames = self.responder.poll(now);
        if let Some(link) = &self.link {
            link.send(&frames);
        }
    }
}

impl Mdns {
    pub(crate) fn new(owners: Owners) -> Self {
        let lans = owners.into_iter().map(|(network, owners)| (network, Lan::new(owners, Duration::ZERO))).collect();
        Self { start: Instant::now(), lans: Mutex::new(lans) }
    }

    pub(crate) fn owners(&self) -> Owners {
        self.lans.lock().iter().map(|(network, lan)| (network.clone(), lan.responder.owners())).collect()
    }

    pub(crate) fn statuses(&self) -> Vec<MdnsStatus> {
        self.lans.lock().values().flat_map(|lan| lan.responder.statuses()).collect()
    }

    pub(crate) fn listeners(&self) -> Vec<DnsListener> {
        self.lans.lock().values().filter_map(|lan| Some(lan.link.as_ref()?.listener.clone())).collect()
    }

    /// Calls `action` with a network's responder and the time, and then sends the frames that are due.
    fn with<T>(&self, network: &str, action: impl FnOnce(&mut Responder, Duration) -> T) -> Option<T> {
        let mut lans = self.lans.lock();
        let lan = lans.get_mut(network)?;
        let now = self.start.elapsed();
        let result = action(&mut lan.responder, now);
        lan.flush(now);
        Some(result)
    }

    /// Says goodbye for a network's names, and closes its sockets.
    pub(crate) fn close(&self, listener: &DnsListener) {
        let mut lans = self.lans.lock();
        let now = self.start.elapsed();
        for lan in lans.values_mut().filter(|lan| lan.link.as_ref().is_some_and(|link| link.listener == *listener)) {
            lan.responder.say_goodbye();
            lan.responder.set_link(None, now);
            lan.flush(now);
            lan.link = None;
            fd_store::remove(listener);
        }
    }
}

/// Gives the responders the current endpoints. Any goodbyes have been sent when this returns.
pub(crate) fn sync(service: &Service) {
    let mut by_network: BTreeMap<String, Vec<DnsEndpoint>> = BTreeMap::new();
    for endpoint in service.table().endpoints().filter(|endpoint| endpoint.mdns.is_some()) {
        by_network.entry(endpoint.network.clone()).or_default().push(endpoint.clone());
    }

    let mut lans = service.mdns.lans.lock();
    let now = service.mdns.start.elapsed();
    for network in by_network.keys() {
        lans.entry(network.clone()).or_insert_with(|| Lan::new(BTreeMap::new(), now));
    }
    for (network, lan) in lans.iter_mut() {
        lan.responder.set_endpoints(by_network.get(network).cloned().unwrap_or_default(), now);
        lan.flush(now);
        if let Some(link) = &lan.link {
            link.wake();
        }
    }
    lans.retain(|network, lan| {
        by_network.contains_key(network) || lan.link.is_some() || !lan.responder.owners().is_empty()
    });
}

/// Serves a network on `sockets`. Its names are unaffected if it already had others, as after a restart of the daemon.
pub(crate) fn open(
    service: &Arc<Service>,
    runtime: &Handle,
    listener: &DnsListener,
    sockets: Vec<OwnedFd>,
) -> io::Result<()> {
    let network = listener.network.clone().unwrap_or_default();
    let mut lans = service.mdns.lans.lock();
    let now = service.mdns.start.elapsed();
    let lan = lans.entry(network).or_insert_with(|| Lan::new(BTreeMap::new(), now));

    if let Some(previous) = lan.link.take() {
        fd_store::remove(&previous.listener);
        if previous.listener != *listener {
            lan.responder.set_link(None, now);
        }
    }
    lan.link = Some(Link::open(service, runtime, listener, sockets)?);
    Ok(())
}
