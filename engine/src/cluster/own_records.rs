//! What this host alone knows and believes about itself: its endpoints with the namespaces that their links are in, and
//! its addresses on networks with `host_access`. It stands in the host's own store, among the last view of the shared
//! one (`view/endpoint/`, `view/shim/`), and only this host writes it there. The shared store tells whose an address
//! is; it never tells a host where to make a link or which address to take: whoever can write there could else lead any
//! host's own traffic into his network.

use crate::place::place;
use crate::records::host_addresses;
use crate::system::now;
use crate::{Engine, Error, records};
use kernel::Netns;
use model::{Attachment, Endpoint, EndpointId, ErrorCode, HostId, Network, NetworkId, Timestamp};
use plan::LinkTag;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use store::{Entry, MAX_OPERATIONS, Txn};

/// Where the last view of the shared store is kept.
pub(crate) const VIEW: &str = "view/";

/// The revision that the view is of.
pub(crate) const VIEW_REVISION: &str = "view-revision/";

/// Says that the own records in the view are complete and were written by this host alone, and since when: it joined
/// the shared store then, in milliseconds since 1970. Earlier versions copied some of them from the shared store, and a
/// host whose own store held everything has them in there.
const COMPLETE: &str = "view-own/";

/// This host's own records.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnRecords {
    pub(crate) endpoints: BTreeMap<EndpointId, Endpoint>,
    /// Its addresses on networks with `host_access`.
    pub(crate) shims: BTreeMap<NetworkId, Vec<IpAddr>>,
}

/// Whether a key of the shared store is for a record that this host keeps by itself.
pub(crate) fn is_own_shim(key: &str, me: &HostId) -> bool {
    host_addresses::parse_key(key).is_some_and(|(_, host)| host == *me)
}

impl Engine {
    /// An endpoint as it stands in the store. Hosts that share one do not tell each other where their links are; the
    /// field is there for versions that expect it.
    pub(crate) fn stored_endpoint<'a>(&self, endpoint: &'a Endpoint) -> Cow<'a, Endpoint> {
        if !self.is_shared() {
            return Cow::Borrowed(endpoint);
        }
        Cow::Owned(Endpoint { attachment: Attachment::remote(), ..endpoint.clone() })
    }

    /// Writes one of this host's endpoints: it must be right at once, for the next start.
    pub(crate) fn keep_own(&self, endpoint: &Endpoint) -> store::Pending {
        self.local.submit(Txn::new().put(own_key(endpoint), records::json(endpoint)))
    }

    /// Forgets one of this host's endpoints.
    pub(crate) fn forget_own(&self, endpoint: &Endpoint) -> store::Pending {
        self.local.submit(Txn::new().delete(own_key(endpoint)))
    }

    /// The record of an endpoint of this host for the shared store, which has lost it: with the fields of a later
    /// version, if that wrote it.
    pub(crate) fn endpoint_record(&self, endpoint: &Endpoint) -> Vec<u8> {
        self.own_record(&own_key(endpoint), self.stored_endpoint(endpoint).as_ref())
    }

    /// Notes this host's addresses on a network; none: it has no more.
    pub(crate) fn keep_own_shim(&self, network: &NetworkId, addresses: Option<&[IpAddr]>) -> Result<(), Error> {
        let key = format!("{VIEW}{}", host_addresses::key(network, &self.this_host.id));
        let txn = match addresses {
            Some(addresses) => Txn::new().put(key, host_addresses::record(addresses)),
            None => Txn::new().delete(key),
        };
        self.commit_local("save the host-access address of network", network.short(), txn)
    }

    /// At the start: what this host knows of itself, out of the last view.
    pub(crate) fn load_own_records(&self, view: &[Entry]) -> Result<OwnRecords, Error> {
        let mut own = OwnRecords::default();
        for entry in view {
            if let Some((network, _)) =
                host_addresses::parse_key(&entry.key).filter(|(_, host)| *host == self.this_host.id)
            {
                own.shims.extend(host_addresses::addresses(&entry.key, &entry.value).ok().map(|all| (network, all)));
            }
        }
        own.endpoints = self.endpoints_among(view);
        let complete = self.local.get(COMPLETE).map_err(Error::store("read", COMPLETE))?.is_some();
        if !complete {
            self.take_earlier_records(&mut own)?;
        }
        own.endpoints.retain(|id, _| !self.state().quarantine.has_handoff(id));
        Ok(own)
    }

    fn endpoints_among(&self, entries: &[Entry]) -> BTreeMap<EndpointId, Endpoint> {
        let read = |entry: &Entry| records::read::<Endpoint>(&entry.key, &entry.value).ok();
        let is_valid = |entry: &&Entry| records::believed::endpoint(&entry.key, &entry.value).is_ok();
        let endpoints =
            entries.iter().filter(|e| e.key.starts_with(records::ENDPOINTS)).filter(is_valid).filter_map(read);
        endpoints.filter(|e| e.host == self.this_host.id).map(|e| (e.id.clone(), e)).collect()
    }

    /// The first start with a shared store, or with this version: earlier records count as far as the kernel has what
    /// they tell of. Nothing is made by them that is not there.
    fn take_earlier_records(&self, own: &mut OwnRecords) -> Result<(), Error> {
        let (alone, _) = self.local.list(records::ENDPOINTS).map_err(Error::store("list", records::ENDPOINTS))?;
        let alone = self.endpoints_among(&alone);
        self.refuse_to_forget(alone.values().filter(|endpoint| self.has_link(endpoint)).collect())?;
        for (id, endpoint) in alone {
            own.endpoints.entry(id).or_insert(endpoint);
        }
        // On a store of its own its addresses stand in the networks' records.
        for entry in self.local.list(records::NETWORKS).map_err(Error::store("list", records::NETWORKS))?.0 {
            let Ok(Network { id, host_access_addresses: shim, .. }) = records::read(&entry.key, &entry.value) else {
                continue;
            };
            if !shim.is_empty() && !own.shims.contains_key(&id) {
                self.keep_own_shim(&id, Some(&shim))?;
                own.shims.insert(id, shim);
            }
        }
        let (kept, refused): (Vec<_>, Vec<_>) =
            std::mem::take(&mut own.endpoints).into_values().partition(|endpoint| self.has_link(endpoint));
        let mut last = None;
        for endpoint in refused {
            tracing::warn!(
                endpoint = %endpoint.name, path = %endpoint.attachment.path.display(),
                "not migrating endpoint because its interface is missing"
            );
            last = Some(self.forget_own(&endpoint));
        }
        for endpoint in kept {
            last = Some(self.keep_own(&endpoint));
            own.endpoints.insert(endpoint.id.clone(), endpoint);
        }
        for (network, addresses) in std::mem::take(&mut own.shims) {
            match self.has_shim(&network, &addresses)? {
                true => drop(own.shims.insert(network, addresses)),
                false => self.keep_own_shim(&network, None)?,
            }
        }
        last.map_or(Ok(()), |last| last.wait().map(drop)).map_err(Error::store("save", "the local endpoints"))?;
        self.commit_local("save", "the local endpoints", Txn::new().put(COMPLETE, now().0.to_string()))
    }

    /// When this host joined the shared store that it is on.
    pub(crate) fn joined(&self) -> Result<Timestamp, store::Error> {
        let since = self.local.get(COMPLETE)?.and_then(|entry| String::from_utf8(entry.value).ok()?.parse().ok());
        Ok(Timestamp(since.unwrap_or_default()))
    }

    /// Refuses to start on a store that does not have what runs here by this host's own records: its endpoints would be
    /// in no record, and their addresses another's soon.
    fn refuse_to_forget(&self, running: Vec<&Endpoint>) -> Result<(), Error> {
        if running.is_empty() {
            return Ok(());
        }
        let (there, _) = self.store.list(records::ENDPOINTS).map_err(Error::store("list", "the local endpoints"))?;
        let unknown = |endpoint: &&&Endpoint| !there.iter().any(|entry| entry.key == records::endpoint_key(endpoint));
        let unknown: Vec<&str> = running.iter().filter(unknown).map(|endpoint| endpoint.name.as_str()).collect();
        if unknown.is_empty() {
            return Ok(());
        }
        Err(Error::Conflict(
            ErrorCode::StoreConflict,
            format!(
                "{} has no record of endpoints that are attached on this host ({}); hint: restart the daemon with its \
                 previous store, then either migrate the records with `trunkline store export` and `trunkline store \
                 import`, or stop those containers",
                self.this_host.store_name,
                unknown.join(", ")
            ),
        ))
    }

    /// For a host that goes back from a shared store to its own. The last view of the shared one has the endpoints that
    /// are attached here. If the host's own store lacks one of them, the daemon does not start. Records of the shared
    /// store do not say where links are, so that those which were carried over get it from the view.
    pub(crate) fn return_to_own_store(&self) -> Result<(), Error> {
        if self.local.get(COMPLETE).map_err(Error::store("read", COMPLETE))?.is_none() {
            return Ok(());
        }
        let attached = self.endpoints_among(&self.last_view()?.0);
        self.refuse_to_forget(attached.values().filter(|endpoint| self.has_link(endpoint)).collect())?;
        for endpoint in attached.values() {
            let key = records::endpoint_key(endpoint);
            let Some(carried) = self.local.get(&key).map_err(Error::store("read", &key))? else { continue };
            let carried = records::read::<Endpoint>(&key, &carried.value).ok();
            if carried.is_none_or(|carried| carried.attachment == Attachment::remote()) {
                let txn = Txn::new().put(key.clone(), self.own_record(&key, endpoint));
                self.commit_local("save endpoint", &endpoint.name, txn)?;
            }
        }
        Ok(())
    }

    /// Whether an endpoint has its link where its record says, or had it in a namespace that is gone.
    fn has_link(&self, endpoint: &Endpoint) -> bool {
        if self.stage(&endpoint.id).is_some() {
            // Docker's: where it is stands in a record of its own, which no other host writes.
            return true;
        }
        match place(&endpoint.attachment) {
            Netns::Sandbox(sandbox) if sandbox.id != self.this_host.namespace => {
                let tag = LinkTag::of(endpoint.id.as_str());
                match self.kernel.observe(&Netns::Sandbox(sandbox), Some(&[tag])) {
                    Ok(seen) => !seen.is_empty(),
                    Err(error) => error.is_namespace_gone(),
                }
            }
            _ => false,
        }
    }

    fn has_shim(&self, network: &NetworkId, addresses: &[IpAddr]) -> Result<bool, Error> {
        let seen = self.kernel.observe(&Netns::Host, Some(&[plan::host_access_tag(network)]));
        let seen = seen.map_err(Error::kernel("inspect", "host interfaces"))?;
        let has = |address: &IpAddr| seen.iter().flat_map(|link| &link.addresses).any(|a| a.addr() == *address);
        Ok(addresses.iter().all(has))
    }

    /// With a store of its own again the host writes no view. What is in there will be old: the next shared store would
    /// be measured by it, count as an older copy, and get networks back that were removed meanwhile.
    pub(crate) fn forget_view(&self) -> Result<(), Error> {
        let sandbox_exists =
            |key: &str| self.local.get(key).map(|found| found.is_some()).map_err(Error::store("read", key));
        if !sandbox_exists(COMPLETE)? && !sandbox_exists(VIEW_REVISION)? {
            return Ok(());
        }
        let (view, _) = self.local.list(VIEW).map_err(Error::store("list", VIEW))?;
        for part in view.chunks(MAX_OPERATIONS) {
            let txn = part.iter().fold(Txn::new(), |txn, entry| txn.delete(entry.key.clone()));
            self.commit_local("delete", "the cached snapshot of the shared store", txn)?;
        }
        // Last: until then the next start does all of this again.
        let txn = Txn::new().delete(COMPLETE).delete(VIEW_REVISION);
        self.commit_local("delete", "the cached snapshot of the shared store", txn)
    }
}

fn own_key(endpoint: &Endpoint) -> String {
    format!("{VIEW}{}", records::endpoint_key(endpoint))
}
