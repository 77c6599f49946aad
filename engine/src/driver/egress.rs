//! The way out of overlays: one bridge on each host, with addresses of its own and NAT, as docker_gwbridge.

use crate::driver::published_ports::publications;
use crate::parts::locks::{Lock, LockGuard};
use crate::repair::audit::AUTO_REPAIR_HINT;
use crate::state::State;
use crate::state::egress::{EgressLook, owner};
use crate::system::entropy;
use crate::{Engine, Error, records};
use ipam::{PoolSpec, SplitPool};
use ipnet::IpNet;
use kernel::{EgressStatus, Netns};
use model::view::Finding;
use model::{Driver, Endpoint, ErrorCode, FindingCode, LinkName, Network};

use plan::egress::EgressRules;
use plan::{ObservedLink, Route};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::{MutexGuard, PoisonError};
use store::Txn;

/// Where the bridge's prefixes are kept, in the host's own store: they stay the same for good.
pub(crate) const KEY: &str = "gateway/";

/// The prefix length of what the bridge takes of a pool that was configured.
const BLOCK: u8 = 16;

/// The ports that a store's server has by default, besides the one that the host uses: etcd's for clients and members,
/// Consul's for servers, gossip, HTTP and gRPC.
const STORE_PORTS: [u16; 9] = [2379, 2380, 8300, 8301, 8302, 8500, 8501, 8502, 8503];

/// Serf's and memberlist's.
const GOSSIP_PORT: u16 = 7946;

/// How often in a row rules that somebody takes away are put back before the audit's turn.
const TRIES: u32 = 5;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Prefixes {
    v4: Option<IpNet>,
    v6: Option<IpNet>,
}

fn bridge_pool(prefix: IpNet) -> PoolSpec {
    PoolSpec { gateway: plan::overlay::gateway_address(&prefix).map(|a| a.addr()), ..PoolSpec::new(prefix) }
}

/// Checks the record of the egress bridge's prefixes.
pub(crate) fn validate_prefixes(value: &[u8]) -> Result<(), Error> {
    let Prefixes { v4, v6 } = records::read(KEY, value)?;
    let pools: Vec<_> = [v4, v6].into_iter().flatten().map(bridge_pool).collect();
    if pools.is_empty() || matches!(v4, Some(IpNet::V6(_))) || matches!(v6, Some(IpNet::V4(_))) {
        return Err(Error::record(KEY, "a prefix is missing or has the wrong address family"));
    }
    ipam::AddressSpace::default().add_network(owner()?, &pools).map_err(|error| Error::record(KEY, &error.to_string()))
}

/// Where the IPv4 prefix comes from: Docker's default pools from their end, for a Docker that starts later wants them
/// from their beginning.
fn pools(chosen: Option<IpNet>) -> Result<Vec<SplitPool>, Error> {
    if let Some(pool) = chosen {
        let size = pool.prefix_len().max(BLOCK);
        return Ok(vec![SplitPool::new(pool, size).map_err(Error::ipam_in("egress pool"))?]);
    }
    let mut pools = Vec::new();
    for pool in ipam::local_default_pools().into_iter().rev() {
        let base = pool.base();
        let blocks: Vec<IpNet> =
            base.subnets(pool.size()).map_err(|e| Error::Invalid(ErrorCode::InvalidConfig, e.to_string()))?.collect();
        for block in blocks.into_iter().rev() {
            pools.push(SplitPool::new(block, pool.size()).map_err(Error::ipam_in("egress pool"))?);
        }
    }
    // A /16 of 172.16.0.0/12 as Docker's own bridges have, before the /20s of 192.168.0.0/16.
    pools.sort_by_key(SplitPool::size);
    Ok(pools)
}

/// Whether an endpoint of this host leaves by the bridge.
fn is_needed(state: &State) -> bool {
    state.endpoints.values().any(|endpoint| !endpoint.egress.is_empty())
}

/// Whether anybody does, also one that no record knows.
fn is_used(state: &State) -> bool {
    is_needed(state) || state.unknown_links.use_egress()
}

impl Engine {
    /// Reads the bridge's prefixes, if it was ever needed here.
    pub(crate) fn load_egress_prefixes(&self) -> Result<(), Error> {
        let entry = self.local.get(KEY).map_err(Error::store("read", KEY))?;
        if let Some(entry) = entry {
            return self.adopt_egress_prefixes(&records::read(KEY, &entry.value)?);
        }
        // A bridge that stands all the same is from before this host's store was lost.
        let addresses: Vec<IpNet> = self.seen_bridge()?.into_iter().flat_map(|bridge| bridge.addresses).collect();
        let of = |ipv6| addresses.iter().find(|a| a.addr().is_ipv6() == ipv6).map(IpNet::trunc);
        let prefixes = Prefixes { v4: of(false), v6: of(true) };
        if prefixes == Prefixes::default() {
            return Ok(());
        }
        self.commit_local("record", "the egress bridge", Txn::new().put(KEY, records::json(&prefixes)))?;
        self.adopt_egress_prefixes(&prefixes)
    }

    fn seen_bridge(&self) -> Result<Option<ObservedLink>, Error> {
        let seen = self.kernel.observe(&Netns::Host, Some(&[plan::overlay::GATEWAY_TAG]));
        Ok(seen.map_err(Error::kernel("inspect", "the egress bridge"))?.pop())
    }

    fn adopt_egress_prefixes(&self, prefixes: &Prefixes) -> Result<(), Error> {
        // A host without IPv6 gives none away, either.
        let ipv6 = prefixes.v6.filter(|_| self.kernel.settings().is_ok_and(|settings| settings.ipv6));
        let pools: Vec<_> = [prefixes.v4, ipv6].into_iter().flatten().map(bridge_pool).collect();
        let owner = owner()?;
        let mut state = self.state();
        if state.addresses.egress.subnets(&owner).is_err() {
            state.addresses.egress.add_network(owner.clone(), &pools).map_err(Error::ipam(&owner))?;
        }
        Ok(())
    }

    /// The bridge's prefixes; none: it was never needed here.
    pub(crate) fn egress_prefixes(&self) -> Vec<IpNet> {
        let state = self.state();
        let known = owner().ok().and_then(|owner| state.addresses.egress.subnets(&owner).ok().map(<[IpNet]>::to_vec));
        known.unwrap_or_default()
    }

    /// Whether the bridge's prefixes are to stay: it is in use, or nothing is in their way.
    fn has_egress_prefixes(&self) -> Result<bool, Error> {
        let own = self.egress_prefixes();
        if own.is_empty() || is_used(&self.state()) {
            return Ok(!own.is_empty());
        }
        let avoid = self.host_prefixes()?;
        let overlap = |a: &IpNet, b: &IpNet| a.contains(&b.network()) || b.contains(&a.network());
        let chosen = |p: &IpNet| self.this_host.egress_pool.is_none_or(|pool| pool.contains(p) || p.addr().is_ipv6());
        Ok(own.iter().all(|prefix| chosen(prefix) && !avoid.iter().any(|other| overlap(prefix, other))))
    }

    /// Chooses the bridge's prefixes, which must be in use neither on this host nor by whom it needs. They stay as long
    /// as that is so.
    pub(crate) fn choose_egress_prefixes(&self) -> Result<(), Error> {
        if self.has_egress_prefixes()? {
            return Ok(());
        }
        let _mine = self.locks.take([Lock::EgressPrefixes]);
        if self.has_egress_prefixes()? {
            return Ok(());
        }
        let avoid = self.host_prefixes()?;
        let prefixes = {
            let state = self.state();
            let ula = crate::state::pools::ula_prefix(entropy()?);
            Prefixes {
                v4: Some(
                    state
                        .addresses
                        .plan
                        .next_from(&pools(self.this_host.egress_pool)?, &avoid)
                        .map_err(Error::ipam_in("egress pool"))?,
                ),
                v6: Some(state.addresses.plan.next_default_v6(ula, &avoid).map_err(Error::ipam_in("egress pool"))?),
            }
        };
        self.replace_prefixes(&prefixes)
    }

    /// Gives the bridge other prefixes, unless an endpoint was attached since they were chosen: it has addresses of the
    /// earlier ones.
    fn replace_prefixes(&self, prefixes: &Prefixes) -> Result<(), Error> {
        let _mine = self.lock_egress_bridge();
        {
            let (owner, mut state) = (owner()?, self.state());
            if is_used(&state) {
                return Ok(());
            }
            if state.addresses.egress.subnets(&owner).is_ok() {
                state.addresses.egress.remove_network(&owner).map_err(Error::ipam(&owner))?;
            }
        }
        let txn = Txn::new().put(KEY, records::json(prefixes));
        self.local.commit(txn).map_err(Error::store("record", "the egress bridge"))?;
        self.adopt_egress_prefixes(prefixes)
    }

    /// Whom this host needs and does not reach any more since the bridge has their addresses.
    fn hidden_by_gateway(&self) -> Vec<String> {
        if !self.is_egress_needed() {
            return Vec::new();
        }
        let own = self.egress_prefixes();
        let hidden = self.needed_addresses().into_iter().filter(|a| own.iter().any(|prefix| prefix.contains(a)));
        let problem = |address| {
            format!(
                "the egress subnet contains {address}, which this host needs to reach; hint: remove the containers \
                 that use egress so that the daemon chooses a new subnet from --egress-pool"
            )
        };
        hidden.map(problem).collect()
    }

    /// What endpoints may send over the bridge.
    fn egress_rules(&self) -> EgressRules {
        let prefixes = self.egress_prefixes();
        let state = self.state();
        // Whoever can write to the store could close any port by a record: those of well-known services are closed
        // only for an overlay that is in use here. All others are, for it may be in use on other hosts, which must not
        // be sent frames from here. The gossip has one port on all hosts as a rule.
        let is_closed = |network: &Network, port: u16| port >= 1024 || !state.endpoints.on(&network.id).is_empty();
        let overlay = |network: &Network| match network.settings.driver {
            Driver::Overlay { port, .. } => Some(port).filter(|port| is_closed(network, *port)),
            _ => None,
        };
        let gossip = self.this_host.address().gossip.map(|address| address.port());
        let usual = [crate::driver::mtu::VXLAN_PORT, GOSSIP_PORT];
        let closed_ports = state.networks.values().filter_map(overlay).chain(gossip).chain(usual);
        let ports = |server: &SocketAddr| {
            let ip = server.ip();
            STORE_PORTS.into_iter().chain([server.port()]).map(move |port| SocketAddr::new(ip, port))
        };
        EgressRules {
            prefixes,
            closed_ports: closed_ports.collect(),
            closed_servers: self.this_host.store_servers.iter().flat_map(ports).collect(),
            published: publications(&state),
        }
    }

    /// Whoever makes, changes or removes the bridge holds this lock, and decides only then whether an endpoint needs
    /// the bridge: while a thread waits for the lock, the last endpoint may be detached.
    fn lock_egress_bridge(&self) -> LockGuard<'_> {
        self.locks.take([Lock::EgressBridge])
    }

    /// Makes the bridge and its rules what they must be, or removes them if no endpoint needs them. Unless `afresh`
    /// they are believed to be what they were made.
    pub(crate) fn ensure_egress_bridge(&self, afresh: bool) -> Result<(), Error> {
        let _mine = self.lock_egress_bridge();
        if !is_used(&self.state()) {
            return self.remove_egress_bridge();
        }
        if !self.is_egress_needed() && self.way_out().rules.is_none() {
            // It is as it was made for those that no record knows.
            return Ok(());
        }
        let rules = self.egress_rules();
        let stands = self.way_out().rules.clone().filter(|_| !afresh);
        if stands.as_ref() == Some(&rules) {
            return Ok(());
        }
        let same_bridge = |stands: &EgressRules| {
            stands.prefixes == rules.prefixes && stands.published.is_empty() == rules.published.is_empty()
        };
        if !stands.as_ref().is_some_and(same_bridge) {
            self.repair_bridge()?;
        }
        let bridge: LinkName = plan::overlay::GATEWAY_BRIDGE.parse()?;
        self.kernel.masquerade(&bridge, &rules).map_err(Error::kernel("install the egress rules for", &bridge))?;
        if stands.is_none_or(|stands| stands.published != rules.published) {
            self.note_published(&rules.published);
        }
        self.way_out().rules = Some(rules);
        Ok(())
    }

    /// Makes the bridge, without its rules, what it must be. The caller holds the lock.
    fn repair_bridge(&self) -> Result<(), Error> {
        let Some((plan, ops)) = self.gateway_delta()? else { return Ok(()) };
        let mended = self.kernel.apply(&Netns::Host, plan.link.tag, &ops);
        mended.map(drop).map_err(Error::kernel("create", "the egress bridge"))
    }

    /// Removes the bridge and its NAT. The caller holds the lock, and knows that nobody uses the bridge.
    fn remove_egress_bridge(&self) -> Result<(), Error> {
        if self.egress_prefixes().is_empty() {
            return Ok(());
        }
        *self.way_out() = EgressLook::default();
        let failed = || Error::kernel("remove", "the egress bridge");
        let gone = self.kernel.apply(&Netns::Host, plan::overlay::GATEWAY_TAG, &[plan::Op::DelLink]);
        gone.map_err(failed())?;
        let bridge: LinkName = plan::overlay::GATEWAY_BRIDGE.parse()?;
        self.kernel.unmasquerade(&bridge).map_err(failed())
    }

    /// Gives the bridge the rules that it needs by now: networks and hosts may have other ports than those before.
    pub(crate) fn refresh_egress_rules(&self) {
        if self.way_out().rules.is_none() {
            return;
        }
        if let Err(error) = self.ensure_egress_bridge(false) {
            tracing::warn!(%error, "failed to update egress rules");
        }
    }

    /// The bridge's plan and what it lacks; none if it is as planned.
    fn gateway_delta(&self) -> Result<Option<(plan::LinkPlan, Vec<plan::Op>)>, Error> {
        let seen = self.seen_bridge()?;
        // After the look: the neighbours of an endpoint that came meanwhile are not too many.
        let neighbours = {
            let state = self.state();
            let known = state.endpoints.values().flat_map(plan::overlay::gateway_neighbours);
            known.chain(state.unknown_links.egress_neighbours()).collect()
        };
        let publishes = !publications(&self.state()).is_empty();
        let Some(mut plan) = plan::overlay::gateway_bridge(&self.egress_prefixes(), neighbours, publishes) else {
            return Ok(None);
        };
        let leaving: Vec<Endpoint> =
            self.state().endpoints.values().filter(|e| !e.egress.is_empty()).cloned().collect();
        plan.routes = leaving.iter().flat_map(|endpoint| self.routes_inward(endpoint)).collect();
        plan.routes.extend(self.state().unknown_links.routes_inward());
        let ops = plan::delta(&plan, seen.as_ref());
        Ok((!ops.is_empty()).then_some((plan, ops)))
    }

    /// What the bridge differs by from what it must be; none: no endpoint needs it, or it is right.
    pub(crate) fn gateway_drift(&self) -> Result<Option<(plan::LinkPlan, Vec<plan::Op>)>, Error> {
        if !self.is_egress_needed() {
            return Ok(None);
        }
        self.gateway_delta()
    }

    /// The host's routes to an endpoint's addresses in its overlay, for ports that are published there. Not where the
    /// host has a neighbour of that address itself.
    pub(crate) fn routes_inward(&self, endpoint: &Endpoint) -> Vec<Route> {
        let is_neighbour = |route: &Route| {
            let way = self.kernel.route_to(route.destination.addr()).ok().flatten();
            way.is_some_and(|way| way.is_local || (way.via.is_none() && way.name != plan::overlay::GATEWAY_BRIDGE))
        };
        plan::overlay::gateway_routes(endpoint).filter(|route| !is_neighbour(route)).collect()
    }

    fn is_egress_needed(&self) -> bool {
        is_needed(&self.state())
    }

    /// Whether the bridge stands though no endpoint needs it.
    pub(crate) fn is_gateway_idle(&self) -> Result<bool, Error> {
        let stands = self.seen_bridge()?.is_some();
        Ok(stands && !is_used(&self.state()))
    }

    /// The bridge and its NAT as they must be, or gone.
    pub(crate) fn reconcile_egress(&self) {
        if let Err(error) = self.ensure_egress_bridge(true) {
            tracing::warn!(%error, "failed to repair overlay egress");
        }
    }

    /// Makes the bridge what it must be if somebody has changed it.
    pub(crate) fn repair_egress_bridge(&self) {
        if matches!(self.gateway_drift(), Ok(Some(_))) {
            self.reconcile_egress();
        }
    }

    /// After an endpoint went: the bridge no longer knows it, and goes with its NAT if that was the last one.
    pub(crate) fn drop_idle_egress(&self) -> Result<(), Error> {
        let publishes = |rules: &EgressRules| rules.published != publications(&self.state());
        if self.way_out().rules.as_ref().is_some_and(publishes) {
            self.ensure_egress_bridge(false)?;
        }
        let _mine = self.lock_egress_bridge();
        if is_used(&self.state()) { self.repair_bridge() } else { self.remove_egress_bridge() }
    }

    /// What the way out lacks, and whose rules are in its way; none: nobody needs it.
    fn look_at_way_out(&self) -> Result<Option<EgressStatus>, Error> {
        if !self.is_egress_needed() {
            return Ok(None);
        }
        let rules = self.way_out().rules.clone();
        let Some(rules) = rules else { return Ok(None) };
        let bridge: LinkName = plan::overlay::GATEWAY_BRIDGE.parse()?;
        let seen = self.kernel.inspect_egress(&bridge, &rules);
        let seen = seen.map_err(Error::kernel("read the egress rules for", &bridge))?;
        let mut look = self.way_out();
        for reason in seen.blocked.iter().filter(|reason| !look.refused.contains(reason)) {
            tracing::warn!(reason, "host firewall may be blocking overlay egress");
        }
        look.refused.clone_from(&seen.blocked);
        Ok(Some(seen))
    }

    /// The host's rules or links were changed: what others flushed with theirs comes back, and new links count.
    pub(crate) fn rules_changed(&self) {
        let look = || match self.look_at_way_out() {
            Ok(seen) => seen.map(|seen| seen.missing).unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "failed to verify egress rules");
                Vec::new()
            }
        };
        let missing = look();
        // Putting them back is a change, too. What doesn't stay is left to the audit.
        if missing.is_empty() || self.way_out().tries >= TRIES {
            self.way_out().tries = 0;
            return;
        }
        tracing::info!(rules = missing.join(", "), "restoring missing egress rules");
        self.reconcile_egress();
        let stays = look().is_empty();
        let mut way_out = self.way_out();
        way_out.tries = if stays { 0 } else { way_out.tries + 1 };
    }

    fn way_out(&self) -> MutexGuard<'_, EgressLook> {
        self.egress_look.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What `check` finds wrong with the host's rules.
    pub(crate) fn check_way_out(&self) -> Result<Vec<Finding>, Error> {
        let seen = self.look_at_way_out()?.unwrap_or_default();
        let missing = seen.missing.iter().map(|rule| format!("missing {rule}; hint: {AUTO_REPAIR_HINT}"));
        let mut findings: Vec<_> = missing.map(egress_finding(FindingCode::EgressRuleMissing)).collect();
        findings.extend(seen.blocked.into_iter().map(egress_finding(FindingCode::EgressBlocked)));
        findings.extend(self.hidden_by_gateway().into_iter().map(egress_finding(FindingCode::EgressSubnetConflict)));
        Ok(findings)
    }
}

fn egress_finding(code: FindingCode) -> impl Fn(String) -> Finding {
    move |message| Finding::new(code, "egress", plan::overlay::GATEWAY_BRIDGE, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    /// A repair waited for the lock while the last endpoint was detached.
    #[test]
    fn a_repair_after_the_last_detach_makes_no_bridge() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        assert_eq!((host.made_links().len(), host.kernel.masquerades().len()), (2, 1));
        host.detach(&endpoint);
        for afresh in [false, true] {
            host.engine.ensure_egress_bridge(afresh).unwrap();
            assert_eq!((host.made_links(), host.kernel.masquerades().len()), (vec![], 0), "{afresh}");
        }
    }

    #[test]
    fn an_endpoint_attached_meanwhile_keeps_the_bridges_prefixes() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        let (stored, prefixes) = (host.engine.local.get(KEY).unwrap().unwrap(), host.engine.egress_prefixes());
        let others = Prefixes { v4: Some("172.20.0.0/16".parse().unwrap()), v6: None };
        host.engine.replace_prefixes(&others).unwrap();
        assert_eq!(host.engine.local.get(KEY).unwrap().unwrap().value, stored.value);
        assert_eq!(host.engine.egress_prefixes(), prefixes);
        host.detach(&endpoint);
        host.engine.replace_prefixes(&others).unwrap();
        assert_eq!(host.engine.egress_prefixes(), [others.v4.unwrap()]);
    }
}
