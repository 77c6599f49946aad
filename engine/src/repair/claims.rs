//! What `check` looks at where hosts share a store or an overlay stands: claims and records of this host, the
//! overlays' namespaces with what belongs in them, and the way out.

use crate::integrity::validate::validate_record;
use crate::place::place;
use crate::records::host_addresses;
use crate::repair::audit::{AUTO_REPAIR_HINT, changes, changes_here, with_gc_hint};
use crate::state::reserved_addresses;
use crate::{Engine, Error, records};
use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Stage};
use plan::{LinkPlan, PeerEntry, PeerOp};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use store::{Entry, Txn};

/// A record of the shared store that nobody stands for.
pub(crate) struct Orphan {
    pub(crate) found: Finding,
    pub(crate) remove: Txn,
}

impl Engine {
    /// Whose addresses on this host lack their claim.
    pub(crate) fn check_claims(&self) -> Result<Vec<Finding>, Error> {
        if let Some(reason) = self.away() {
            return Ok(vec![Finding::new(
                FindingCode::StoreUnreachable,
                "store",
                &self.this_host.store_name,
                format!("store is unreachable, so IP allocations were not verified: {reason}"),
            )]);
        }
        // First what is known, then what is stored: what is attached in between is not known, and missed by nobody.
        let known = self.own_claims();
        let prefixes: BTreeSet<String> = {
            let state = self.state();
            let used = |n: &&Network| !state.endpoints.on(&n.id).is_empty() || !state.shim_of(n).is_empty();
            state.ready_networks().filter(used).flat_map(records::claim_prefixes).collect()
        };
        let mut stored = BTreeSet::new();
        for prefix in prefixes {
            let (claims, _) = self.store.list(&prefix).map_err(Error::store("list", "IP allocations"))?;
            stored.extend(claims.into_iter().map(|claim| claim.key));
        }
        let now = self.own_claims();
        let missing = known.iter().filter(|(key, owner)| !stored.contains(*key) && now.get(*key) == Some(owner));
        let found = |(key, _)| {
            Finding::new(
                FindingCode::AllocationMissing,
                "claim",
                key,
                "IP address is in use but not allocated in the store",
            )
        };
        Ok(missing.map(found).collect())
    }

    /// Claims and records in the store that nobody stands for, whichever host wrote them.
    pub(crate) fn check_orphans(&self) -> Result<Vec<Finding>, Error> {
        if self.away().is_some() {
            return Ok(Vec::new());
        }
        let (entries, _) = self.store.list("").map_err(Error::store("list", "IP allocations"))?;
        Ok(self.orphans(&entries)?.into_iter().map(|orphan| with_gc_hint(orphan.found)).collect())
    }

    /// The claims of this host's endpoints and networks that stand, with their owners.
    fn own_claims(&self) -> BTreeMap<String, String> {
        let state = self.state();
        let mut all = BTreeMap::new();
        for network in state.ready_networks() {
            let shim = state.shim_of(network);
            all.extend(shim.iter().map(|a| (records::claim_key(network, *a), network.id.to_string())));
        }
        for endpoint in state.endpoints.values() {
            let Some(network) = state.networks.get(&endpoint.network) else { continue };
            if !state.endpoints.is_changing(&endpoint.id) && !state.outbox.is_queued(&endpoint.id) {
                let claims = endpoint.ep_iface.addresses().map(|a| records::claim_key(network, a.addr()));
                all.extend(claims.map(|key| (key, endpoint.id.to_string())));
            }
        }
        all
    }

    /// Of everything in the store, at one moment: claims without the record of their owner, and this host's records
    /// without their endpoints.
    pub(crate) fn orphans(&self, entries: &[Entry]) -> Result<Vec<Orphan>, Error> {
        let below = |prefix: &'static str| entries.iter().filter(move |e| e.key.starts_with(prefix));
        let last = |key: &str| key.trim_end_matches('/').rsplit('/').next().unwrap_or_default().to_owned();
        let owners: BTreeSet<String> = below(records::ENDPOINTS)
            .map(|e| format!("endpoint {}", last(&e.key)))
            .chain(below(records::NETWORKS).map(|e| format!("host {}", last(&e.key))))
            .chain(
                below(records::SHIMS)
                    .filter_map(|e| host_addresses::parse_key(&e.key))
                    .map(|(n, host)| host_addresses::owner(&n, &host)),
            )
            .collect();
        let mut found = Vec::new();
        let hosts: BTreeSet<&str> =
            below(records::KNOWN_HOSTS).filter_map(|e| e.key.trim_end_matches('/').rsplit('/').next()).collect();
        // One that stands alone is its host's to release, as long as that may come back.
        let alone = |claim: &Entry| {
            reserved_addresses::read_owner(&claim.value).is_some_and(|(host, _)| match host == self.this_host.id {
                true => self.state().addresses.reserved.contains_key(&claim.key),
                false => hosts.contains(host.as_str()),
            })
        };
        let owned = |claim: &Entry| owners.contains(&*String::from_utf8_lossy(&claim.value)) || alone(claim);
        // An invalid record may belong to a running container. `integrity::cleanup` handles those.
        let is_valid = |entry: &Entry| validate_record(&entry.key, &entry.value).is_ok();
        for claim in below(records::CLAIMS).filter(|e| !owned(e) && is_valid(e)) {
            found.push(Orphan {
                found: Finding::new(FindingCode::OrphanedAllocation, "claim", &claim.key, "IP allocation has no owner"),
                remove: Txn::new().unchanged(claim.key.clone(), claim.revision).delete(claim.key.clone()),
            });
        }
        for entry in below(records::ENDPOINTS) {
            let Ok(endpoint) = records::read::<Endpoint>(&entry.key, &entry.value) else { continue };
            let network = {
                let state = self.state();
                let known = state.outbox.has_departed(&endpoint.id) || state.endpoints.contains_key(&endpoint.id);
                let running = endpoint.ep_iface.addresses().any(|a| state.unknown_links.use_address(a.addr()));
                let known = known || running || state.quarantine.contains(&entry.key);
                state.networks.get(&endpoint.network).filter(|_| !known && endpoint.host == self.this_host.id).cloned()
            };
            let Some(network) = network.filter(|_| is_valid(entry)) else { continue };
            // It may have been detached since the list.
            if self.store.get(&entry.key).map_err(Error::store("read", &entry.key))?.is_some() {
                found.push(Orphan {
                    found: Finding::new(
                        FindingCode::OrphanedRecord,
                        "endpoint",
                        &endpoint.name,
                        "endpoint is in the store but does not exist on this host",
                    ),
                    remove: records::delete_endpoint(&network, &endpoint),
                });
            }
        }
        Ok(found)
    }

    /// Releases what nobody stands for.
    pub(crate) fn collect_orphans(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        if self.away().is_some() || self.state().sync.first_pending {
            return Ok(Vec::new());
        }
        let (entries, _) = self.store.list("").map_err(Error::store("list", "IP allocations"))?;
        if !dry_run {
            self.forget_stray_former(&entries)?;
        }
        let mut done = Vec::new();
        for orphan in self.orphans(&entries)? {
            if !dry_run {
                match self.store.commit(orphan.remove) {
                    Err(error) if !error.is_conflict() => {
                        return Err(Error::store("release", &orphan.found.name)(error));
                    }
                    _ => {}
                }
            }
            done.push(orphan.found);
        }
        Ok(done)
    }

    /// What is wrong with an overlay on this host.
    pub(crate) fn check_overlay(&self, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        // Those that have no link yet need nothing.
        let reserved = |e: &&Endpoint| self.stage(&e.id) == Some(Stage::Reserved);
        let endpoints: Vec<&Endpoint> = endpoints.iter().filter(|e| !reserved(e)).collect();
        if !network.settings.driver.is_overlay() || endpoints.is_empty() {
            return Ok(Vec::new());
        }
        let about = |code, problem: String| {
            Finding::new(code, "overlay", &network.name, format!("{problem}; hint: {AUTO_REPAIR_HINT}"))
        };
        let Some(overlay_ns) = self.overlay_namespace(&network.id).filter(|overlay_ns| self.stands(overlay_ns)) else {
            return Ok(vec![about(FindingCode::OverlayNamespaceMissing, "network namespace is missing".into())]);
        };
        let mut found = Vec::new();
        for plan in self.segment(network, overlay_ns.mtu)? {
            let title = plan.link.alias.clone();
            found.extend(
                self.plan_drift(&overlay_ns.place(), plan)?
                    .map(|problem| about(FindingCode::OverlayInterfaceDrift, format!("{title}: {problem}"))),
            );
        }
        for op in self.peer_drift(&self.peer_tables(), network, &overlay_ns)? {
            found.push(match op {
                PeerOp::Put(entry) => about(FindingCode::PeerEntryMissing, format!("missing {}", describe(&entry))),
                PeerOp::Delete(entry) => about(FindingCode::PeerEntryStale, format!("stale {}", describe(&entry))),
            });
        }
        for endpoint in endpoints {
            found.extend(
                self.changed_mac(endpoint)
                    .map(|problem| Finding::new(FindingCode::MacAddressChanged, "endpoint", &endpoint.name, problem)),
            );
            let port = plan::overlay::port(network, endpoint, overlay_ns.mtu)
                .map(|plan| ("overlay bridge port", overlay_ns.place(), plan));
            let way_out = (!endpoint.egress.is_empty()).then(|| {
                let link = plan::overlay::egress(network, endpoint, &endpoint.egress);
                let port = plan::overlay::egress_port(endpoint).map(|port| ("egress bridge port", Netns::Host, port));
                [Some(("egress interface", place(&endpoint.attachment), link)), port]
            });
            for (title, at, plan) in port.into_iter().chain(way_out.into_iter().flatten().flatten()) {
                match self.plan_drift(&at, plan) {
                    Ok(problem) => {
                        found.extend(problem.map(|p| {
                            Finding::new(
                                FindingCode::OverlayInterfaceDrift,
                                "endpoint",
                                &endpoint.name,
                                format!("{title}: {p}"),
                            )
                        }));
                    }
                    Err(error) => {
                        found.push(Finding::new(FindingCode::InspectionFailed, "endpoint", &endpoint.name, error))
                    }
                }
            }
        }
        Ok(found)
    }

    /// An overlay's bridge takes frames of an endpoint's own MAC address alone, which others can't have then.
    fn changed_mac(&self, endpoint: &Endpoint) -> Option<String> {
        let (planned, tag) = (endpoint.ep_iface.mac?, plan::LinkTag::of(endpoint.id.as_str()));
        let link = self.kernel.observe(&place(&endpoint.attachment), Some(&[tag])).ok()?.pop()?.info;
        let now = link.mac.filter(|now| *now != planned)?;
        Some(format!(
            "MAC address was changed to {now}, so the endpoint is unreachable; hint: run `ip link set {} address \
             {planned}` in the container",
            link.name
        ))
    }

    fn plan_drift(&self, at: &Netns, plan: LinkPlan) -> Result<Option<String>, Error> {
        let failed = Error::kernel("inspect", &plan.link.alias);
        let seen = self.kernel.observe(at, Some(&[plan.link.tag])).map_err(failed)?;
        let ops = plan::delta(&plan, seen.first());
        Ok((!ops.is_empty()).then(|| changes(&ops)))
    }

    /// Namespaces without an overlay, and the way out where nobody needs it or where it is not as it must be.
    pub(crate) fn check_strays(&self) -> Result<Vec<Finding>, Error> {
        let stray = self.stray_namespaces()?;
        let mut found: Vec<Finding> = stray.iter().map(|path| with_gc_hint(unused_namespace(path))).collect();
        if let Some((plan, ops)) = self.gateway_drift()? {
            found.push(changes_here(&ops).into_finding("link", &plan.link.alias));
        }
        found.extend(self.check_way_out()?);
        if self.is_gateway_idle()? {
            found.push(with_gc_hint(unused_egress_bridge()));
        }
        Ok(found)
    }

    /// Takes away what [`Engine::check_strays`] finds too many.
    pub(crate) fn collect_strays(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let stray = self.stray_namespaces()?;
        let mut done: Vec<Finding> = stray.iter().map(|path| unused_namespace(path)).collect();
        let idle = self.is_gateway_idle()?;
        if idle {
            done.push(unused_egress_bridge());
        }
        if !dry_run {
            self.drop_stray_namespaces();
            if idle {
                self.drop_idle_egress()?;
            }
            self.repair_egress_bridge();
        }
        Ok(done)
    }
}

fn unused_namespace(path: &Path) -> Finding {
    Finding::new(FindingCode::UnusedNamespace, "namespace", path.display(), "unused network namespace")
}

fn unused_egress_bridge() -> Finding {
    Finding::new(FindingCode::UnusedEgressBridge, "link", plan::overlay::GATEWAY_BRIDGE, "unused egress bridge")
}

fn describe(entry: &PeerEntry) -> String {
    match entry {
        PeerEntry::Neighbour { address, mac, .. } => format!("neighbor entry for {address} ({mac})"),
        PeerEntry::Fdb { mac, vtep, .. } => format!("FDB entry for {mac} (VTEP {vtep})"),
    }
}
