//! Traffic control in the fake kernel.

use plan::shaping::{Change, DEVICE_KIND, Device, Hook, MIN_PRIORITY, Observed, Queues, Redirect, Shaper};
use plan::{LinkInfo, ObservedKind};

use super::network::{self, FakeLink};
use super::{State, rules};
use crate::{Error, Netns};

impl State {
    pub(super) fn observe_shaper(&mut self, netns: &Netns, shaper: &Shaper) -> Result<Observed, Error> {
        let mut observed = Observed::default();
        let key = self.netns(netns)?;
        let Some(network) = self.networks.get(&key) else { return Ok(observed) };

        for name in shaper.devices() {
            if let Some(FakeLink { info, queues, .. }) = network.named(&name) {
                let Queues { root, drops, .. } = *queues;
                let LinkInfo { index, up, .. } = *info;
                observed.devices.insert(name, Device { index, up, root, drops });
            }
        }

        for link in shaper.links.iter().chain(&shaper.released) {
            let mut queues = network.links.get(link).map(|link| link.queues.clone()).unwrap_or_default();
            let dangling = queues.redirects.iter_mut().filter(|filter| !network.links.contains_key(&filter.target));
            for filter in dangling {
                filter.target = 0;
            }
            queues.other_filters += queues.port_filters.iter().flatten().count();
            observed.links.insert(*link, queues);
        }

        self.counts.reads += 1;
        Ok(observed)
    }

    pub(super) fn shape(&mut self, netns: &Netns, change: &Change) -> Result<(), Error> {
        let key = self.netns(netns)?;
        match *change {
            Change::PutDevice { ref name, bucket } => {
                let index = self.put_device(key, name)?;
                self.queues(key, index)?.root = Some(bucket);
            }
            Change::DeleteDevice(index) => self.remove(key, index),
            Change::PutRoot(link, bucket) => self.queues(key, link)?.root = Some(bucket),
            Change::DeleteRoot(link) => self.queues(key, link)?.root = None,
            Change::AddRedirect { link, hook, priority, ref device } => {
                let target = self.device(key, device)?;
                self.add_redirect(key, link, Redirect { hook, priority, handle: 0, target })?;
            }
            Change::AddIngressRedirect { link, target } => {
                self.add_redirect(
                    key,
                    link,
                    Redirect { hook: Hook::Receive, priority: MIN_PRIORITY, handle: 0, target },
                )?;
            }
            Change::DeleteRedirect(link, filter) => {
                self.queues(key, link)?.redirects.retain(|other| other.handle != filter.handle);
            }
            Change::PutPortFilter { link, hook, filter } => {
                self.queues(key, link)?.port_filters[hook as usize] = Some(filter);
            }
            Change::DeletePortFilter(link, hook) => self.queues(key, link)?.port_filters[hook as usize] = None,
            Change::ReceiveAllMulticast(_) => {}
            Change::DisableOffload(link) => self.queues(key, link)?.completes_checksums = true,
            Change::DeleteHooks(link) => {
                let queues = self.queues(key, link)?;
                queues.redirects.clear();
                queues.port_filters = [None; 2];
            }
        }
        Ok(())
    }

    fn add_redirect(&mut self, key: u64, link: u32, filter: Redirect) -> Result<(), Error> {
        let filters = &mut self.queues(key, link)?.redirects;
        let handle = filters.iter().map(|other| other.handle + 1).max().unwrap_or_default();
        filters.push(Redirect { handle, ..filter });
        Ok(())
    }

    fn device(&self, key: u64, name: &str) -> Result<u32, Error> {
        let found = self.networks.get(&key).and_then(|network| network.named(name));
        found.map(|link| link.info.index).ok_or_else(no_link)
    }

    fn put_device(&mut self, key: u64, name: &str) -> Result<u32, Error> {
        if let Ok(index) = self.device(key, name) {
            return Ok(index);
        }
        if self.missing.contains(DEVICE_KIND) {
            return Err(rules::missing(DEVICE_KIND, format!("link add {name}")));
        }

        let mac = self.fresh_mac();
        let network = self.networks.get_mut(&key).ok_or_else(no_link)?;
        let index = network.free_index();
        let mut info = network::plain(index, name, ObservedKind::Other(DEVICE_KIND.into()), mac);
        info.up = true;
        network.links.insert(index, FakeLink::new(info, None));
        Ok(index)
    }

    fn queues(&mut self, key: u64, link: u32) -> Result<&mut Queues, Error> {
        let found = self.networks.get_mut(&key).and_then(|network| network.links.get_mut(&link));
        found.map(|link| &mut link.queues).ok_or_else(no_link)
    }
}

fn no_link() -> Error {
    Error::refused("configure traffic control", libc::ENODEV)
}
