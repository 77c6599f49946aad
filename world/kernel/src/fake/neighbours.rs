//! Machines with addresses on the LANs of the fake's parents. A prober's time passes only when it waits.

use super::FakeKernel;
use crate::{AddressOwner, LanProber};
use model::{LinkName, MacAddr};
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread::{self, ThreadId},
    time::Duration,
};

/// Frames on their way to a prober, with the time that each still needs.
type Inbox = Mutex<Vec<(Duration, AddressOwner)>>;

#[derive(Default)]
struct Lan {
    /// How long each machine takes to answer.
    machines: BTreeMap<(IpAddr, MacAddr), Duration>,
    inboxes: Vec<Weak<Inbox>>,
    waits: Vec<(ThreadId, Duration)>,
}

/// The LANs, by their parents.
#[derive(Default)]
pub(super) struct Neighbours(BTreeMap<LinkName, Arc<Mutex<Lan>>>);

struct FakeProber {
    lan: Arc<Mutex<Lan>>,
    inbox: Arc<Inbox>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Neighbours {
    fn lan(&mut self, parent: &LinkName) -> &Arc<Mutex<Lan>> {
        self.0.entry(parent.clone()).or_default()
    }

    pub(super) fn prober(&mut self, parent: &LinkName) -> Box<dyn LanProber> {
        let (lan, inbox) = (Arc::clone(self.lan(parent)), Arc::default());
        lock(&lan).inboxes.push(Arc::downgrade(&inbox));
        Box::new(FakeProber { lan, inbox })
    }
}

impl FakeKernel {
    fn on_lan<T>(&self, parent: &LinkName, work: impl FnOnce(&mut Lan) -> T) -> T {
        work(&mut lock(self.state().neighbours.lan(parent)))
    }

    /// A machine on the LAN of a host's link takes an address without announcing it. It answers probes at once.
    pub fn add_neighbour(&self, parent: &LinkName, address: IpAddr, mac: MacAddr) {
        self.on_lan(parent, |lan| lan.machines.insert((address, mac), Duration::ZERO));
    }

    /// A machine takes an address and announces it. It answers probes after a delay, as a Wi-Fi station does.
    pub fn add_slow_neighbour(&self, parent: &LinkName, address: IpAddr, mac: MacAddr, delay: Duration) {
        let announcement = (Duration::ZERO, AddressOwner { address, mac, arp_reply: false });
        self.on_lan(parent, |lan| {
            lan.machines.insert((address, mac), delay);
            lan.inboxes.iter().filter_map(Weak::upgrade).for_each(|inbox| lock(&inbox).push(announcement));
        });
    }

    /// A machine on the LAN gives an address up.
    pub fn remove_neighbour(&self, parent: &LinkName, address: IpAddr) {
        self.on_lan(parent, |lan| lan.machines.retain(|(known, _), _| *known != address));
    }

    /// How many probers listen to a LAN.
    pub fn probers(&self, parent: &LinkName) -> usize {
        self.on_lan(parent, |lan| lan.inboxes.iter().filter(|inbox| inbox.strong_count() > 0).count())
    }

    /// How long the calling thread would have waited for answers on a real LAN, in all.
    pub fn waited_for_lan(&self, parent: &LinkName) -> Duration {
        let me = thread::current().id();
        self.on_lan(parent, |lan| lan.waits.iter().filter(|(by, _)| *by == me).map(|(_, time)| *time).sum())
    }
}

impl LanProber for FakeProber {
    fn probe(&self, address: IpAddr) {
        for ((_, mac), delay) in lock(&self.lan).machines.iter().filter(|((has, _), _)| *has == address) {
            lock(&self.inbox).push((*delay, AddressOwner { address, mac: *mac, arp_reply: address.is_ipv4() }));
        }
    }

    fn wait(&self, time: Duration) {
        lock(&self.lan).waits.push((thread::current().id(), time));
        lock(&self.inbox).iter_mut().for_each(|(left, _)| *left = left.saturating_sub(time));
    }

    fn heard(&self) -> Vec<AddressOwner> {
        lock(&self.inbox).extract_if(.., |(left, _)| left.is_zero()).map(|(_, owner)| owner).collect()
    }
}
