//! The port filter, whose entries are only stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use plan::port_filter::maps::Key;
use plan::port_filter::{Attachment, Reason};

use super::State;
use crate::{Connection, Error, PortFilter};

pub(super) type Maps = Arc<Mutex<BTreeMap<Key, Vec<u8>>>>;

struct FakeFilter {
    id: u32,
    maps: Maps,
    can_track: bool,
}

impl State {
    pub(super) fn load_port_filter(&mut self) -> Result<Box<dyn PortFilter>, Error> {
        if self.missing.contains("bpf") {
            return Err(Error::NoPortFilter { reason: "Operation not permitted".into() });
        }

        let can_track = !self.missing.contains("flow tables");
        let filter = FakeFilter { id: self.port_filters.len() as u32, maps: Maps::default(), can_track };
        self.port_filters.push(Arc::clone(&filter.maps));
        Ok(Box::new(filter))
    }
}

impl super::FakeKernel {
    /// Returns the entries of the port filter that was loaded last.
    pub fn port_filter_entries(&self) -> BTreeMap<Key, Vec<u8>> {
        self.state().port_filters.last().map(|maps| maps.lock().clone()).unwrap_or_default()
    }
}

impl PortFilter for FakeFilter {
    fn id(&self) -> u32 {
        self.id
    }

    fn put(&self, key: &Key, value: &[u8]) -> Result<(), Error> {
        self.maps.lock().insert(key.clone(), value.to_vec());
        Ok(())
    }

    fn delete(&self, key: &Key) -> Result<(), Error> {
        self.maps.lock().remove(key);
        Ok(())
    }

    fn track(&self, _port: u16, _predecessor: Option<Attachment>) -> Result<bool, Error> {
        if self.can_track { Ok(false) } else { Err(Error::refused("create flow tables", libc::ENOMEM)) }
    }

    fn add_flows(&self, _port: u16, _connections: &[Connection]) -> Result<(), Error> {
        Ok(())
    }

    fn trim_flows(&self, _port: u16) -> Result<usize, Error> {
        Ok(0)
    }

    fn untrack(&self, _port: u16) -> Result<(), Error> {
        Ok(())
    }

    fn drops(&self, _reason: Reason) -> Result<u64, Error> {
        Ok(0)
    }
}
