//! The firewalls of macvlan and ipvlan endpoints, each of which is in its own sandbox or guard.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use kernel::Netns;
use model::{Driver, Endpoint, EndpointId, ErrorCode, IpvlanMode, MacvlanMode, Network, NetworkId, PortMap, Stage};
use plan::LinkTag;
use plan::nft::InterfaceName;
use plan::nft::policy::elements::Subject;
use plan::nft::policy::{Seal, Site};
use policy::{Compiled, Direction, Identity};

use crate::Error;
use crate::context::Context;
use crate::host::{guard, links, netns, persist, sandbox};
use crate::managers::policy::identity;
use crate::managers::policy::ruleset::{Drops, Firewall, Ruleset};
use crate::nftables::Owner;
use crate::registry::Registry;

/// One ruleset for each isolated endpoint.
#[derive(Default)]
pub(super) struct SandboxFirewalls {
    guarded: BTreeMap<EndpointId, (NetworkId, Ruleset)>,
    /// The published ports for which the rulesets were compiled, if they translate any.
    ports: BTreeMap<EndpointId, PortMap>,
    /// The endpoints whose identity, policies or sandbox may have changed since the last commit.
    stale: BTreeSet<EndpointId>,
    /// The random key from which the secrets of the seals are derived.
    secrets: RandomState,
    /// The drops of rulesets that no longer exist.
    drops: Drops,
}

/// An endpoint that selectors can match: its identity and its addresses.
type Peer = (Identity, Vec<IpAddr>);

fn peer(network: &Network, endpoint: &Endpoint) -> Peer {
    let link_local = plan::overlay::neighbors(endpoint).map(|entry| entry.address);
    let addresses = endpoint.ep_iface.addresses().map(|address| address.addr()).chain(link_local).collect();
    (identity::identity(network, endpoint), addresses)
}

fn lan_of<'a>(registry: &'a Registry, endpoint: &Endpoint) -> Option<&'a Network> {
    registry.networks.get(&endpoint.network).filter(|network| !network.settings.driver.is_overlay())
}

/// Returns an endpoint's network and its description as a peer, unless it is on an overlay.
fn lan_peer(registry: &Registry, endpoint: &Endpoint) -> Option<(NetworkId, Peer)> {
    let lan = lan_of(registry, endpoint)?;
    Some((endpoint.network.clone(), peer(lan, endpoint)))
}

/// Returns the firewall of an endpoint's sandbox, as far as that is needed to remove it.
pub(super) fn unsealed_firewall(endpoint: &Endpoint) -> Option<Firewall> {
    let netns = netns::netns_of(&endpoint.attachment);
    (netns != Netns::Host).then(|| firewall(endpoint, netns, None))
}

/// Returns the firewall in an endpoint's guard, if that exists. Its port is filtered like that of an overlay.
fn guard_firewall(cx: &Context, id: &EndpointId) -> Option<Firewall> {
    let netns = guard::guard_netns(cx, id).ok()?;
    Some(Firewall { owner: Owner::Endpoint(id.clone()), netns, site: Site::Overlay })
}

fn firewall(endpoint: &Endpoint, netns: Netns, seal: Option<Seal>) -> Firewall {
    let site = Site::Sandbox { tag: LinkTag::of(endpoint.id.as_str()), seal };
    Firewall { owner: Owner::Endpoint(endpoint.id.clone()), netns, site }
}

/// Fails if the kernel does not pass the network's incoming packets to a firewall in the sandbox. In L3S mode, they
/// pass the host's hooks instead (drivers/net/ipvlan/ipvlan_l3s.c).
pub(super) fn check_driver(network: &Network) -> Result<(), Error> {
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
    pub(super) fn get(&self, id: &EndpointId) -> Option<&Ruleset> {
        self.guarded.get(id).map(|(_, ruleset)| ruleset)
    }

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
                    Some((on, (identity, addresses))) if on == network => ruleset.set_peer(id, identity, addresses),
                    Some(_) => {}
                    None => ruleset.remove(id),
                }
            }
        }
    }

    /// Puts an endpoint's rules in force. `is_new` is set if its interface is down, because the netdev chain of an
    /// earlier interface with the same name may no longer have a hook.
    pub(super) fn enforce(
        &mut self,
        cx: &Context,
        compiled: &Arc<Compiled>,
        id: &EndpointId,
        is_new: bool,
    ) -> Result<(), Error> {
        if is_new {
            self.remove(cx, id)?;
        }
        self.load(cx, compiled, id)?;
        if let Some((_, ruleset)) = self.guarded.get_mut(id) {
            ruleset.commit(cx)?;
        }
        Ok(())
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
                results.push(commit_unless_gone(cx, ruleset));
            }
        }
        results.into_iter().collect()
    }

    /// Returns the numbers of packets that were dropped since the last call.
    pub(super) fn take_drops(&mut self, cx: &Context) -> Drops {
        for (_, ruleset) in self.guarded.values_mut() {
            self.drops += ruleset.take_drops(cx);
        }
        std::mem::take(&mut self.drops)
    }

    /// Returns the firewalls that must not exist, although an earlier process may have installed them.
    pub(super) fn unneeded(&self, cx: &Context) -> Vec<Firewall> {
        let registry = cx.registry.lock();
        let open: Vec<Endpoint> = registry
            .endpoints
            .values()
            .filter(|endpoint| !self.guarded.contains_key(&endpoint.id) && !self.stale.contains(&endpoint.id))
            .filter(|endpoint| lan_of(&registry, endpoint).is_some())
            .cloned()
            .collect();
        drop(registry);

        open.iter()
            .filter_map(|endpoint| guard_firewall(cx, &endpoint.id).or_else(|| unsealed_firewall(endpoint)))
            .collect()
    }

    /// Computes an endpoint's ruleset, or removes its firewall if it needs none.
    fn load(&mut self, cx: &Context, compiled: &Arc<Compiled>, id: &EndpointId) -> Result<(), Error> {
        let found = cx.registry.lock().endpoint_with_network(id);
        let Some((network, endpoint)) = found else { return self.unload(cx, id) };
        let identity = identity::identity(&network, &endpoint);
        if !identity::is_isolated(compiled, &identity) {
            return self.unload(cx, id);
        }
        let Some(firewall) = self.locate(cx, compiled, &network, &endpoint)? else { return self.unload(cx, id) };

        if self.get(id).is_some_and(|known| known.firewall().netns != firewall.netns) {
            self.remove(cx, id)?;
        }
        if self.get(id).is_none_or(|known| *known.firewall() != firewall) {
            // The new ruleset replaces the tables of the old one in a single transaction.
            let new = (network.id.clone(), Ruleset::new(firewall, Arc::clone(compiled)));
            if let Some((_, mut old)) = self.guarded.insert(id.clone(), new) {
                self.drops += old.take_drops(cx);
            }
        }

        if let Some((_, ruleset)) = self.guarded.get_mut(id) {
            // Both kinds of firewall see the ports that are on the wire.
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
            let link = Subject::Link(LinkTag::of(id.as_str()));
            ruleset.set_subject(id, &identity, vec![link]);
        }
        self.stale.remove(id);
        Ok(())
    }

    /// Removes the firewall of an endpoint that needs none, and marks the endpoint as up to date.
    fn unload(&mut self, cx: &Context, id: &EndpointId) -> Result<(), Error> {
        self.remove(cx, id)?;
        self.stale.remove(id);
        Ok(())
    }

    /// Returns the firewall of an isolated endpoint, or `None` if it has no interface in a sandbox to protect.
    fn locate(
        &self,
        cx: &Context,
        compiled: &Compiled,
        network: &Network,
        endpoint: &Endpoint,
    ) -> Result<Option<Firewall>, Error> {
        if network.settings.guards(&endpoint.container) {
            return Ok(guard_firewall(cx, &endpoint.id));
        }

        let Some(links) = sandbox::observe_sandbox(cx, endpoint)? else {
            return Ok(staged_firewall(cx, network, endpoint));
        };

        let has_final_name = links.link.name != links::staged_link_name(&endpoint.id);
        if !has_final_name || !compiled.isolates(&identity::identity(network, endpoint), Direction::Egress) {
            return Ok(Some(firewall(endpoint, links.netns, None)));
        }

        let Some(interface) = InterfaceName::new(&links.link.name) else {
            let message = format!(
                "cannot enforce network policy on interface {:?}, because nftables cannot refer to it; hint: use a \
                 name without special characters",
                links.link.name
            );
            return Err(Error::Conflict(ErrorCode::Unsupported, message));
        };
        let secret = self.secrets.hash_one(endpoint.id.as_str());
        let seal = Seal { interface, mark: (secret >> 32) as u32, priority: secret as u32 };
        Ok(Some(firewall(endpoint, links.netns, Some(seal))))
    }

    fn remove(&mut self, cx: &Context, id: &EndpointId) -> Result<(), Error> {
        let Some((_, ruleset)) = self.guarded.get_mut(id) else { return Ok(()) };
        ruleset.remove(id);
        ruleset.install(cx)?;
        self.drops += ruleset.take_drops(cx);
        self.guarded.remove(id);
        self.ports.remove(id);
        Ok(())
    }
}

/// Returns the firewall of an endpoint whose interface the runtime has yet to move into the sandbox.
fn staged_firewall(cx: &Context, network: &Network, endpoint: &Endpoint) -> Option<Firewall> {
    // The rules match the tag, so they can precede an interface that cannot be handed over blocked.
    let is_held = matches!(network.settings.driver, Driver::Macvlan { mode } if mode != MacvlanMode::Passthru);
    let (_, _, handoff) = persist::find_handoff(cx, &endpoint.id)?;
    if is_held || handoff.stage != Stage::Staged {
        return None;
    }

    let sandbox = sandbox::candidate_sandboxes(cx, &handoff).pop()?;
    Some(firewall(endpoint, Netns::Sandbox(sandbox), None))
}

fn add_peers(cx: &Context, network: &Network, ruleset: &mut Ruleset) {
    let peers: Vec<(EndpointId, Peer)> = {
        let registry = cx.registry.lock();
        let all = registry.remote.on(&network.id).into_iter().chain(registry.endpoints.on(&network.id));
        all.map(|endpoint| (endpoint.id.clone(), peer(network, endpoint))).collect()
    };

    for (id, (identity, addresses)) in &peers {
        ruleset.set_peer(id, identity, addresses);
    }
    ruleset.set_resolvers(plan::dns::servers(network));
}

/// Commits a ruleset. A sandbox that has just disappeared needs none, and its endpoint is about to be detached.
fn commit_unless_gone(cx: &Context, ruleset: &mut Ruleset) -> Result<(), Error> {
    let Err(error) = ruleset.commit(cx) else { return Ok(()) };
    if let Some(sandbox) = ruleset.firewall().netns.namespace()
        && matches!(cx.kernel.sandbox_exists(sandbox), Ok(false))
    {
        return Ok(());
    }
    Err(error)
}
