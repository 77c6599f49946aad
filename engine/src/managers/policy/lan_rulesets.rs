//! The rulesets of macvlan and ipvlan endpoints, which apply on the endpoint's own interface or in its guard.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kernel::Netns;
use model::{Driver, Endpoint, EndpointId, ErrorCode, IpvlanMode, MacvlanMode, Network, NetworkId, PortMap, Stage};
use plan::LinkTag;
use plan::nft::Table;
use plan::port_filter::Role;
use policy::{Compiled, Direction, Identity};

use crate::context::Context;
use crate::interfaces::{protect, sandbox};
use crate::managers::policy::identity;
use crate::managers::policy::ruleset::Ruleset;
use crate::nftables::Owner;
use crate::port_filter::{Interface, PortId};
use crate::registry::Registry;
use crate::{Error, persist};

/// One ruleset for each isolated endpoint.
#[derive(Default)]
pub(super) struct SandboxFirewalls {
    guarded: BTreeMap<EndpointId, (NetworkId, Ruleset)>,
    /// The published ports for which the rulesets were compiled, if they translate any.
    ports: BTreeMap<EndpointId, PortMap>,
    /// The endpoints whose identity, policies or sandbox may have changed since the last commit.
    stale: BTreeSet<EndpointId>,
}

/// An endpoint that selectors can match: its identity and its addresses.
type Peer = (Identity, Vec<IpAddr>);

fn peer(network: &Network, endpoint: &Endpoint) -> Peer {
    let mut addresses = endpoint.ips(network);
    if network.settings.accept_ra || endpoint.ep_iface.addrv6.is_some() {
        addresses.extend(endpoint.ep_iface.mac.map(plan::overlay::link_local));
    }
    (identity::identity(network, endpoint), addresses)
}

fn lan_of<'a>(registry: &'a Registry, endpoint: &Endpoint) -> Option<&'a Network> {
    let network = registry.networks.get(&endpoint.network)?;
    (!network.settings.driver.is_overlay() && identity::is_selectable(endpoint)).then_some(network)
}

/// Returns an endpoint's network and its description as a peer, unless it is on an overlay.
fn lan_peer(registry: &Registry, endpoint: &Endpoint) -> Option<(NetworkId, Peer)> {
    let lan = lan_of(registry, endpoint)?;
    Some((endpoint.network.clone(), peer(lan, endpoint)))
}

/// Fails if the kernel does not run the port filter, or does not pass it the network's incoming packets. In L3S mode,
/// they pass the host's hooks instead (drivers/net/ipvlan/ipvlan_l3s.c).
pub(super) fn check_support(cx: &Context, network: &Network) -> Result<(), Error> {
    cx.filters.load().map_err(Error::kernel("enforce network policy on network", &network.name))?;
    if !matches!(network.settings.driver, Driver::Ipvlan { mode: IpvlanMode::L3s, .. }) {
        return Ok(());
    }

    let message = format!(
        "cannot enforce network policy on network {}, because ipvlan's L3S mode skips the container's firewall; hint: \
         use ipvlan_mode=l3, or leave the network out of the policy",
        network.name
    );
    Err(Error::Conflict(ErrorCode::Unsupported, message))
}

impl SandboxFirewalls {
    /// Makes the next commit compute all rulesets from the beginning.
    pub(super) fn rebuild(&mut self, cx: &Context, compiled: &Arc<Compiled>) {
        for (_, ruleset) in self.guarded.values_mut() {
            ruleset.recompile(Arc::clone(compiled));
        }

        let registry = cx.registry.lock();
        let covered = registry
            .endpoints
            .values()
            .filter(|endpoint| lan_of(&registry, endpoint).is_some_and(|lan| compiled.covers(lan.name.as_str())))
            .map(|endpoint| &endpoint.id);
        self.stale.extend(covered.chain(self.guarded.keys()).cloned());
    }

    /// Follows the addition, change or removal of local and remote endpoints.
    pub(super) fn update(&mut self, cx: &Context, ids: &BTreeSet<EndpointId>) {
        for id in ids {
            let registry = cx.registry.lock();
            let local = registry.endpoints.get(id);
            let endpoint = local.or_else(|| registry.remote.get(id));
            let found = endpoint.and_then(|endpoint| lan_peer(&registry, endpoint));
            if (found.is_some() && local.is_some()) || self.guarded.contains_key(id) {
                self.stale.insert(id.clone());
            }
            drop(registry);

            // A ruleset that is not needed is being rebuilt or removed.
            for (network, ruleset) in self.guarded.values_mut().filter(|(_, ruleset)| ruleset.is_needed()) {
                match &found {
                    Some((on, (identity, addresses))) if on == network => ruleset.set_peer(cx, id, identity, addresses),
                    Some(_) => {}
                    None => ruleset.remove(id),
                }
            }
        }
    }

    /// Commits every ruleset, even after a failure, and returns the first error.
    pub(super) fn commit(&mut self, cx: &Context, compiled: &Arc<Compiled>) -> Result<(), Error> {
        let mut results = Vec::new();
        for id in self.stale.clone() {
            results.push(self.load(cx, compiled, &id));
        }

        // A ruleset that could not be loaded is incomplete, so the kernel keeps its previous rules.
        for (id, (_, ruleset)) in &mut self.guarded {
            if !self.stale.contains(id) {
                results.push(ruleset.commit(cx));
            }
        }
        results.into_iter().collect()
    }

    /// Removes what an earlier process has left in the sandboxes of the endpoints that are no longer isolated.
    pub(super) fn open_others(&self, cx: &Context) -> Result<(), Error> {
        let registry = cx.registry.lock();
        let open: Vec<Endpoint> = registry
            .endpoints
            .values()
            .filter(|endpoint| !self.guarded.contains_key(&endpoint.id) && !self.stale.contains(&endpoint.id))
            .filter(|endpoint| lan_of(&registry, endpoint).is_some_and(|lan| !endpoint.is_guarded(lan)))
            .cloned()
            .collect();
        drop(registry);

        for endpoint in &open {
            open_sandbox(cx, endpoint)?;
        }
        Ok(())
    }

    /// Puts an endpoint's rules in force, or removes them if it needs none.
    pub(super) fn load(&mut self, cx: &Context, compiled: &Arc<Compiled>, id: &EndpointId) -> Result<(), Error> {
        // The next commit retries after a failure.
        self.stale.insert(id.clone());
        let found = cx.registry.lock().endpoint_with_network(id);
        let found = found.filter(|(_, endpoint)| identity::is_selectable(endpoint));
        let Some((network, endpoint)) = found else { return self.unload(cx, id, None) };

        let has_guard = endpoint.is_guarded(&network);
        let identity = identity::identity(&network, &endpoint);
        if !identity::is_isolated(compiled, &identity) {
            return self.unload(cx, id, (!has_guard).then_some(&endpoint));
        }

        let new = || (network.id.clone(), Ruleset::new(Arc::clone(compiled)));
        let (_, ruleset) = self.guarded.entry(id.clone()).or_insert_with(new);

        // The filter sees the ports that are on the wire.
        let ports = PortMap::new(&plan::ports::on_own_addresses(&network, &endpoint));
        let previous = self.ports.remove(id).unwrap_or_default();
        if ports != previous || (!ports.is_empty() && !ruleset.is_needed()) {
            ruleset.recompile(Arc::new(compiled.behind(&ports)));
        }
        if !ports.is_empty() {
            self.ports.insert(id.clone(), ports);
        }

        if !ruleset.is_needed() {
            add_peers(cx, &network, ruleset);
        }
        ruleset.set_subject(cx, id, &[&identity], PortId::Endpoint(id.clone()));
        ruleset.commit(cx)?;

        if !has_guard {
            protect_sandbox(cx, &network, &endpoint, compiled.isolates(&identity, Direction::Egress))?;
        }
        self.stale.remove(id);
        Ok(())
    }

    /// Removes the rules of an endpoint that needs none. `unguarded` is the endpoint if it still has its own filter.
    fn unload(&mut self, cx: &Context, id: &EndpointId, unguarded: Option<&Endpoint>) -> Result<(), Error> {
        if let Some((_, ruleset)) = self.guarded.get_mut(id) {
            ruleset.clear(cx)?;
            if let Some(endpoint) = unguarded {
                open_sandbox(cx, endpoint)?;
            }
        }

        self.guarded.remove(id);
        self.ports.remove(id);
        self.stale.remove(id);
        Ok(())
    }
}

/// Gives an isolated endpoint's own interface the filter, or keeps it closed until it is in its sandbox.
fn protect_sandbox(cx: &Context, network: &Network, endpoint: &Endpoint, limits_egress: bool) -> Result<(), Error> {
    let tag = LinkTag::of(endpoint.id.as_str());
    let Some(links) = sandbox::observe_sandbox(cx, endpoint)? else {
        let Some(netns) = awaited_sandbox(cx, network, endpoint) else { return Ok(()) };
        return set_table(cx, &endpoint.id, &netns, plan::nft::sandbox::hold(tag));
    };

    let netns = links.netns.clone();
    let interface =
        Interface { netns, index: links.link.index, segment: None, role: Role::SANDBOX, routed: Vec::new() };
    match cx.filters.attach(&PortId::Endpoint(endpoint.id.clone()), interface) {
        // The endpoint is about to be detached.
        Err(error) if error.is_namespace_gone() => return Ok(()),
        attached => attached.map_err(Error::kernel("enforce", "the network policies"))?,
    }

    let table = plan::nft::sandbox::sources(tag);
    set_table(cx, &endpoint.id, &links.netns, if limits_egress { table } else { table.unneeded() })
}

/// Removes the filter and the table from the sandbox of an endpoint that is not isolated.
fn open_sandbox(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    if let Some(links) = sandbox::observe_sandbox(cx, endpoint)? {
        protect::release_ports(cx, &links.netns, vec![links.link.index])
            .map_err(Error::kernel("remove the network policies of container", endpoint.display_name()))?;
        remove_table(cx, &endpoint.id, &links.netns)?;
    } else if let Some((network, _, _)) = persist::find_handoff(cx, &endpoint.id)
        && let Some(netns) = awaited_sandbox(cx, &network, endpoint)
    {
        remove_table(cx, &endpoint.id, &netns)?;
    }
    cx.filters.forget(&PortId::Endpoint(endpoint.id.clone()));
    Ok(())
}

/// Removes an endpoint's table from its sandbox, even if an earlier process installed it.
pub(super) fn remove_table(cx: &Context, id: &EndpointId, netns: &Netns) -> Result<(), Error> {
    if *netns == Netns::Host {
        return Ok(());
    }
    set_table(cx, id, netns, plan::nft::sandbox::sources(LinkTag::of(id.as_str())).unneeded())
}

fn set_table(cx: &Context, id: &EndpointId, netns: &Netns, table: Table) -> Result<(), Error> {
    match cx.nftables.set(&Owner::Endpoint(id.clone()), netns, table) {
        Err(error) if !error.is_namespace_gone() => Err(Error::kernel("enforce", "the network policies")(error)),
        _ => Ok(()),
    }
}

/// Returns the sandbox into which the runtime is about to move an interface that cannot be handed over blocked.
fn awaited_sandbox(cx: &Context, network: &Network, endpoint: &Endpoint) -> Option<Netns> {
    let is_held = matches!(network.settings.driver, Driver::Macvlan { mode } if mode != MacvlanMode::Passthru);
    let (_, _, handoff) = persist::find_handoff(cx, &endpoint.id)?;
    if is_held || handoff.stage != Stage::Staged {
        return None;
    }
    sandbox::candidate_sandboxes(cx, &handoff).pop().map(Netns::Sandbox)
}

fn add_peers(cx: &Context, network: &Network, ruleset: &mut Ruleset) {
    let peers: Vec<(EndpointId, Peer)> = {
        let registry = cx.registry.lock();
        let all = registry.remote.on(&network.id).into_iter().chain(registry.endpoints.on(&network.id));
        let all = all.filter(|endpoint| identity::is_selectable(endpoint));
        all.map(|endpoint| (endpoint.id.clone(), peer(network, endpoint))).collect()
    };

    for (id, (identity, addresses)) in &peers {
        ruleset.set_peer(cx, id, identity, addresses);
    }
    ruleset.add_dns_servers(cx, plan::dns::servers(network));
}
