//! Sets up, repairs, checks and removes the multicast state in an overlay's namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use kernel::{Multicast, Netns};
use model::view::{Finding, MulticastMode};
use model::{FindingCode, Network, NetworkId, Subject};
use plan::multicast::{Entry, EntryOp, Snooper, delta};
use plan::nft;

use crate::Error;
use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::managers::multicast::{MulticastManager, Segment, Snooping};
use crate::nftables::Owner;

/// The range of the delay that elects the querier, in milliseconds.
const MAX_QUERY_DELAY_MS: u32 = 10_000;

/// How much of a segment to bring up to date.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The list of hosts, without reading the kernel's state.
    Hosts,
    Everything,
}

impl MulticastManager {
    /// Brings an overlay's multicast state up to date. Only forgets it if the overlay has no namespace or no multicast.
    pub(super) fn sync_segment(&self, cx: &Context, network: &NetworkId, mut scope: Scope) -> Result<(), Error> {
        let kernel = cx.kernel.multicast();
        let mut segments = self.segments.lock();
        let name = cx
            .registry
            .lock()
            .networks
            .get(network)
            .filter(|network| network.settings.multicast)
            .map(|network| network.name.clone());
        let Some(name) = name else {
            self.forget_segment(cx, &mut segments, network);
            return Ok(());
        };
        let Some((overlay, hosts)) = self.overlay.flood_list(network) else {
            self.forget_segment(cx, &mut segments, network);
            return Ok(());
        };

        if segments.get(network).is_none_or(|segment| segment.namespace != overlay.namespace) {
            self.forget_segment(cx, &mut segments, network);
            self.groups.lock().insert(network.clone(), None);
            scope = Scope::Everything;
        }
        let segment = segments.entry(network.clone()).or_insert_with(|| Segment {
            namespace: overlay.namespace,
            hosts: BTreeSet::new(),
            snooping: None,
        });

        let previous = std::mem::replace(&mut segment.hosts, hosts);
        let result = match scope {
            Scope::Hosts => {
                kernel.update_entries(&segment.namespace, &delta(&flood(&segment.hosts), &flood(&previous)))
            }
            Scope::Everything => self.repair_segment(cx, network, segment),
        };

        if let Some(snooping) = &mut segment.snooping {
            snooping.snooper.set_hosts(self.epoch.elapsed(), &segment.hosts);
            kernel.wake();
        } else {
            self.groups.lock().insert(network.clone(), None);
        }

        self.start_thread_if_needed(&segments)?;
        result.map_err(Error::kernel("set up multicast on overlay", name))
    }

    fn forget_segment(&self, cx: &Context, segments: &mut BTreeMap<NetworkId, Segment>, network: &NetworkId) {
        if let Some(segment) = segments.remove(network) {
            cx.kernel.multicast().stop_snooping(&segment.namespace.id);
        }
        self.groups.lock().remove(network);
    }

    fn repair_segment(&self, cx: &Context, network: &NetworkId, segment: &mut Segment) -> Result<(), kernel::Error> {
        let kernel = cx.kernel.multicast();
        // Flooding needs neither rules nor a socket, so it is the fallback if they fail.
        let prepared = self.prepare_snooping(cx, network, segment);
        if prepared.is_err() {
            segment.snooping = None;
            kernel.stop_snooping(&segment.namespace.id);
        }

        let ops = drift(kernel, segment)?;
        kernel.update_entries(&segment.namespace, &ops)?;
        prepared
    }

    /// Installs the rules, and starts snooping if the kernel has an MDB.
    fn prepare_snooping(&self, cx: &Context, network: &NetworkId, segment: &mut Segment) -> Result<(), kernel::Error> {
        let kernel = cx.kernel.multicast();
        let namespace = &segment.namespace;
        let now = self.epoch.elapsed();
        let owner = Owner::Overlay(network.clone());
        let netns = Netns::Overlay(namespace.clone());
        // The rules that bypass the MDB change MAC addresses.
        if !kernel.has_mdb(namespace)? || !cx.kernel.can_rewrite_packets() {
            cx.nftables.set(&owner, &netns, nft::multicast::table(MulticastMode::Flood))?;
            return Ok(());
        }

        let lacked_rules = cx.nftables.set(&owner, &netns, nft::multicast::table(MulticastMode::Mdb))?;
        if segment.snooping.as_ref().is_some_and(|snooping| !snooping.snooper.is_listening(now)) {
            return Ok(());
        }

        let has_new_socket = kernel.start_snooping(namespace)?;
        if has_new_socket || lacked_rules || segment.snooping.is_none() {
            // The MDB may be left from a previous run, and reports may have been missed.
            kernel.bypass_mdb(namespace)?;
            let delay = plan::LinkTag::of(cx.this_host.id.as_str()).0 % MAX_QUERY_DELAY_MS;
            let snooper = Snooper::new(now, Duration::from_millis(delay.into()));
            segment.snooping = Some(Snooping { snooper, mdb: None, may_bypass: false });
        }
        Ok(())
    }

    /// Removes the multicast state from an overlay whose `multicast` option was turned off.
    pub(super) fn clear_segment(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let kernel = cx.kernel.multicast();
        let mut segments = self.segments.lock();
        self.forget_segment(cx, &mut segments, &network.id);
        let Some((overlay, _)) = self.overlay.flood_list(&network.id) else { return Ok(()) };

        let failed = Error::kernel("turn off multicast on overlay", &network.name);
        let observed = kernel.entries(&overlay.namespace).map_err(&failed)?;
        kernel.update_entries(&overlay.namespace, &delta(&BTreeSet::new(), &observed)).map_err(&failed)?;

        let table = nft::multicast::table(MulticastMode::Flood).unneeded();
        cx.nftables.set(&Owner::Overlay(network.id.clone()), &overlay.netns(), table).map_err(&failed)?;
        Ok(())
    }

    /// Reports wrong entries and an overload.
    pub(super) fn check_segment(&self, cx: &Context, network: &Network) -> Result<Vec<Finding>, Error> {
        let kernel = cx.kernel.multicast();
        let segments = self.segments.lock();
        let Some(segment) = segments.get(&network.id) else { return Ok(Vec::new()) };
        let ops = match drift(kernel, segment) {
            // The overlay manager reports a missing namespace or VXLAN device.
            Err(error) if error.is_namespace_gone() || error.is_no_such_link() => return Ok(Vec::new()),
            ops => ops.map_err(Error::kernel("read the multicast entries of overlay", &network.name))?,
        };

        let mut findings = Vec::new();
        for op in ops {
            let problem = match op {
                EntryOp::Add(entry) => format!("missing {entry}"),
                EntryOp::Delete(entry) => format!("stale {entry}"),
            };
            findings.push(overlay_finding(FindingCode::ConfigurationDrift, network, &problem, AUTO_REPAIR_HINT));
        }

        if segment.snooping.as_ref().is_some_and(|snooping| snooping.snooper.is_overloaded()) {
            let problem = "all multicast is flooded, because there are too many groups or membership reports";
            let hint = "look for a container that joins and leaves many groups";
            findings.push(overlay_finding(FindingCode::MulticastOverload, network, problem, hint));
        }
        Ok(findings)
    }
}

fn overlay_finding(code: FindingCode, network: &Network, problem: &str, hint: &str) -> Finding {
    Finding::new(code, Subject::Overlay, &network.name, format!("{problem}; hint: {hint}"))
}

fn flood(hosts: &BTreeSet<IpAddr>) -> BTreeSet<Entry> {
    hosts.iter().map(|vtep| Entry { group: None, vtep: *vtep }).collect()
}

/// Returns the operations that would give the kernel the segment's entries.
fn drift(kernel: &dyn Multicast, segment: &Segment) -> Result<Vec<EntryOp>, kernel::Error> {
    let mut desired = flood(&segment.hosts);
    let mut observed = kernel.entries(&segment.namespace)?;
    if let Some(snooping) = &segment.snooping {
        match &snooping.mdb {
            Some(mdb) => desired.extend(mdb.iter().copied()),
            // The MDB is bypassed, so its entries do not matter.
            None => observed.retain(|entry| entry.group.is_none()),
        }
    }
    Ok(delta(&desired, &observed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_host::TestHost;

    #[test]
    fn overload_is_reported() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[("multicast", "true")]);
        host.attach(&network, "web");
        host.engine.stop();

        // The in-memory kernel has no MDB, so the segment does not snoop by itself.
        let mut snooper = Snooper::new(Duration::ZERO, Duration::ZERO);
        snooper.overload(Duration::ZERO);
        let mut segments = host.engine.managers.multicast.segments.lock();
        segments.get_mut(&network.id).unwrap().snooping = Some(Snooping { snooper, mdb: None, may_bypass: false });
        drop(segments);
        assert!(host.audit().iter().any(|finding| finding.code == FindingCode::MulticastOverload));
    }
}
