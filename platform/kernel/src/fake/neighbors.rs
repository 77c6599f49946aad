//! Simulated devices that reply to address probes. Time is virtual and advances only when a prober waits.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::thread::{self, ThreadId};
use std::time::Duration;

use model::{LinkName, MacAddr};
use parking_lot::Mutex;

use super::FakeKernel;
use crate::{AddressOwner, LanProber};

/// Replies in flight to a prober, each with its remaining delay.
type Inbox = Mutex<Vec<(Duration, AddressOwner)>>;

#[derive(Default)]
struct Lan {
    /// Each device's reply delay.
    machines: BTreeMap<(IpAddr, MacAddr), Duration>,
    /// Replies that are each sent only once.
    stray_replies: Vec<(IpAddr, MacAddr)>,
    inboxes: Vec<Weak<Inbox>>,
    waits: Vec<(ThreadId, Duration)>,
    reflects: bool,
}

/// The simulated LANs, keyed by parent link.
#[derive(Default)]
pub(super) struct Neighbors(BTreeMap<LinkName, Arc<Mutex<Lan>>>);

struct FakeProber {
    lan: Arc<Mutex<Lan>>,
    inbox: Arc<Inbox>,
}

impl Neighbors {
    fn lan(&mut self, parent: &LinkName) -> &Arc<Mutex<Lan>> {
        self.0.entry(parent.clone()).or_default()
    }

    pub(super) fn prober(&mut self, parent: &LinkName) -> Box<dyn LanProber> {
        let lan = Arc::clone(self.lan(parent));
        let inbox = Arc::default();
        lan.lock().inboxes.push(Arc::downgrade(&inbox));
        Box::new(FakeProber { lan, inbox })
    }
}

impl FakeKernel {
    fn on_lan<T>(&self, parent: &LinkName, work: impl FnOnce(&mut Lan) -> T) -> T {
        work(&mut self.state().neighbors.lan(parent).lock())
    }

    /// Adds a device to the LAN of `parent` that replies to probes immediately but does not announce its address.
    pub fn add_neighbor(&self, parent: &LinkName, address: IpAddr, mac: MacAddr) {
        self.on_lan(parent, |lan| lan.machines.insert((address, mac), Duration::ZERO));
    }

    /// Adds a device that announces its address and replies to probes after `delay`, like a Wi-Fi station.
    pub fn add_slow_neighbor(&self, parent: &LinkName, address: IpAddr, mac: MacAddr, delay: Duration) {
        let announcement = (Duration::ZERO, AddressOwner { address, mac, arp_reply: false, for_other_host: false });
        self.on_lan(parent, |lan| {
            lan.machines.insert((address, mac), delay);
            for inbox in lan.inboxes.iter().filter_map(Weak::upgrade) {
                inbox.lock().push(announcement);
            }
        });
    }

    /// Makes the LAN of `parent` answer one more probe for `address`, as a stale cache or a forger can.
    pub fn add_stray_reply(&self, parent: &LinkName, address: IpAddr, mac: MacAddr) {
        self.on_lan(parent, |lan| lan.stray_replies.push((address, mac)));
    }

    /// Makes the LAN of `parent` send this host's frames back to it.
    pub fn reflect_frames(&self, parent: &LinkName) {
        self.on_lan(parent, |lan| lan.reflects = true);
    }

    /// Removes the devices that use `address` from the LAN of `parent`.
    pub fn remove_neighbor(&self, parent: &LinkName, address: IpAddr) {
        self.on_lan(parent, |lan| lan.machines.retain(|(known, _), _| *known != address));
    }

    /// Returns the number of open probers on the LAN of `parent`.
    pub fn probers(&self, parent: &LinkName) -> usize {
        self.on_lan(parent, |lan| lan.inboxes.iter().filter(|inbox| inbox.strong_count() > 0).count())
    }

    /// Returns the total virtual time that the calling thread has waited for probe replies.
    pub fn waited_for_lan(&self, parent: &LinkName) -> Duration {
        let caller = thread::current().id();
        self.on_lan(parent, |lan| lan.waits.iter().filter(|(by, _)| *by == caller).map(|(_, time)| *time).sum())
    }
}

impl LanProber for FakeProber {
    fn probe(&self, address: IpAddr) {
        let reply = |mac| AddressOwner { address, mac, arp_reply: address.is_ipv4(), for_other_host: false };
        let mut lan = self.lan.lock();
        let owners = (address, MacAddr([0; 6]))..=(address, MacAddr([0xff; 6]));
        for ((_, mac), delay) in lan.machines.range(owners) {
            self.inbox.lock().push((*delay, reply(*mac)));
        }

        if let Some(index) = lan.stray_replies.iter().position(|(known, _)| *known == address) {
            let (_, mac) = lan.stray_replies.remove(index);
            self.inbox.lock().push((Duration::ZERO, reply(mac)));
        }
    }

    fn wait(&self, time: Duration) {
        self.lan.lock().waits.push((thread::current().id(), time));
        for (left, _) in self.inbox.lock().iter_mut() {
            *left = left.saturating_sub(time);
        }
    }

    fn take_claims(&self) -> Vec<AddressOwner> {
        self.inbox.lock().extract_if(.., |(left, _)| left.is_zero()).map(|(_, owner)| owner).collect()
    }

    fn is_reflected(&self) -> bool {
        self.lan.lock().reflects
    }
}
