//! Endpoints whose link an engine takes over (Docker): reserved, staged, live, returned, gone. Each step may come
//! twice, and after a restart: an engine that lost an answer asks again.
//!
//! The endpoint's record says the same all the time; how far it is stands in this host's own store (`handed/<eid>/`),
//! so that joining and leaving need no shared store. That record comes before the first message to the kernel.

use crate::docker::lent;
use crate::driver::dhcp::not_by_plan;
use crate::parts::events::Notice;
use crate::parts::locks::{Lock, LockGuard};
use crate::place::HOST;
use crate::state::State;
use crate::state::leases::HeldLease;
use crate::state::outbox::OutboxEntry;
use crate::state::phase::Phase;
use crate::state::request::{EndpointRequest, check_request, claim};
use crate::state::reserved_addresses::ReservedAddress;
use crate::system::{entropy, now};
use crate::{Engine, Error, ObjectKind, records};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{
    Attachment, Endpoint, EndpointId, EndpointInterface, ErrorCode, Handoff, LinkName, MacAddr, MacPolicy, Name,
    NameKind, Network, NetworkId, Owner, Runtime, Stage,
};
use plan::Route;
use std::collections::BTreeMap;
use std::path::Path;
use store::Txn;

/// Where they are kept.
const PREFIX: &str = records::HANDOFFS;

/// What an engine says of an endpoint to come. Addresses that it gives were asked for beforehand, or chosen by itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EngineEndpoint {
    /// IPv4 address with its subnet's prefix length.
    pub addr: Option<Ipv4Net>,
    /// IPv6 address with its subnet's prefix length.
    pub addrv6: Option<Ipv6Net>,
    /// MAC address.
    pub mac: Option<MacAddr>,
    /// What the link is to be called in its sandbox.
    pub ifname: Option<LinkName>,
}

/// A link that waits for an engine, and what the engine is to do with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedLink {
    /// The link's name in the host's namespace.
    pub link: String,
    /// What it is to be called in its sandbox, if somebody said so.
    pub ifname: Option<LinkName>,
    /// The routes that it is to have, besides those of its addresses.
    pub routes: Vec<Route>,
    /// Whether the engine may give a way out of its own where there is no default route among them.
    pub lets_out: bool,
}

fn key(endpoint: &EndpointId) -> String {
    format!("{PREFIX}{endpoint}/")
}

fn owner(engine: Runtime, endpoint: &str) -> Owner {
    Owner { engine, container: endpoint.into(), ifname: String::new() }
}

/// An endpoint about to be recorded, and what it has its addresses from.
struct Taken<'a> {
    network: Network,
    endpoint: Endpoint,
    seen: Option<u64>,
    /// The claims that stood alone for it.
    bound: BTreeMap<String, ReservedAddress>,
    /// The endpoint that left while the shared store was unreachable, and the right to change its entry.
    reused: Option<(OutboxEntry, LockGuard<'a>)>,
}

impl Taken<'_> {
    /// Whether the engine asked for the addresses beforehand, and so gives them back by itself.
    fn is_leased(&self) -> bool {
        !self.bound.is_empty() || self.reused.as_ref().is_some_and(|(entry, _)| entry.lent.is_some())
    }
}

impl Engine {
    /// Makes the record of an engine's endpoint on a network of the engine's; what it has.
    ///
    /// # Errors
    /// No network stands for the engine's, the addresses or the MAC are taken, or the store is away and this host holds
    /// none.
    pub fn create_endpoint(
        &self,
        engine: Runtime,
        network: &str,
        endpoint: &str,
        wish: &EngineEndpoint,
    ) -> Result<EndpointInterface, Error> {
        let owner = owner(engine, endpoint);
        let _turn = self.locks.take([Lock::Owner(owner.clone())]);
        if let Some(there) = self.handoff_to(&owner) {
            return same_or_conflict(&there, wish);
        }
        let on = self.bound_network(engine, network)?;
        self.begin_use(&on)?;
        wish.mac.map_or(Ok(()), |mac| self.refuse_mac_of_host(&on, mac))?;
        self.probe_for_handoff(&on, wish.addr, wish.addrv6)?;
        let id = EndpointId::from_entropy(entropy()?);
        let _mine = self.locks.endpoint(&id);
        let (asked, lease) = self.lease_handoff(&on, &id, owner, wish)?;
        let taken = self.with_late_store(|| self.take_handoff(id.clone(), &on.id, asked.clone(), wish));
        let taken = taken.inspect_err(|_| self.return_lease(&on, &id))?;
        lease.into_iter().for_each(|lease| self.hold_lease(&id, lease));
        let handoff = Handoff {
            endpoint: taken.endpoint.id.clone(),
            network: network.into(),
            stage: Stage::Reserved,
            sandbox: None,
            attachment: None,
            leased: taken.is_leased(),
            since: now(),
        };
        if let Err(error) = self.record_handoff(&taken, handoff) {
            self.give_back(taken);
            self.return_lease(&on, &id);
            return Err(error);
        }
        let Taken { network, endpoint, .. } = taken;
        self.state().endpoints.enter(&endpoint.id, Phase::Ready);
        self.tell_gossip(&network, &endpoint, "join");
        let addresses: Vec<_> = endpoint.ep_iface.addresses().map(|a| a.to_string()).collect();
        let attributes = [("network", network.name.to_string()), ("addresses", addresses.join(" "))];
        self.emit(Notice::EndpointReserve, endpoint.id.as_str(), endpoint.name.as_str(), &attributes);
        if network.settings.host_access
            && let Err(error) = self.refresh_shim(&network)
        {
            // The engine does not delete what could not be made.
            if let Err(undo) = self.detach(&id) {
                tracing::error!(endpoint = %endpoint.name, error = %undo, "failed to roll back endpoint creation");
            }
            return Err(error);
        }
        self.refresh_name_link(&network);
        Ok(endpoint.ep_iface)
    }

    /// Makes an endpoint's link, for the engine to move it into the namespace of this file.
    ///
    /// # Errors
    /// There is no such endpoint, or the kernel refuses its link: then it is as it was.
    pub fn join_endpoint(&self, engine: Runtime, endpoint: &str, sandbox: &Path) -> Result<JoinedLink, Error> {
        let owner = owner(engine, endpoint);
        let _turn = self.locks.take([Lock::Owner(owner.clone())]);
        let missing = || Error::NotFound { object: ObjectKind::Endpoint, name: owner.to_string(), hint: "" };
        let there = self.handoff_to(&owner).ok_or_else(missing)?;
        let on = self.state().networks.get(&there.network).cloned().ok_or_else(missing)?;
        // A parent's lock comes before an endpoint's.
        self.ensure_parent(&on)?;
        let id = there.id;
        let _mine = self.locks.endpoint(&id);
        let (network, endpoint, handoff) = self.handoff(&id).ok_or_else(missing)?;
        if endpoint.attachment.path != Path::new(HOST) {
            // It left the sandbox that it was in without a word.
            self.state().endpoints.move_to(&id, self.on_host());
        }
        let staged =
            Handoff { stage: Stage::Staged, sandbox: Some(sandbox.into()), attachment: None, ..handoff.clone() };
        self.set_handoff(staged)?;
        let link = match self.stage_link(&network, &endpoint) {
            Ok(link) => link,
            Err(error) => {
                if let Err(undo) = self.remove_endpoint_links(&network, &endpoint) {
                    tracing::error!(
                        endpoint = %endpoint.name, error = %undo,
                        "failed to remove partially created interfaces"
                    );
                }
                self.set_handoff(Handoff { stage: Stage::Reserved, sandbox: None, attachment: None, ..handoff })?;
                return Err(error);
            }
        };
        let attributes = [("network", network.name.to_string()), ("sandbox", sandbox.display().to_string())];
        self.emit(Notice::EndpointConnect, id.as_str(), endpoint.name.as_str(), &attributes);
        let driver = network.settings.driver;
        // There is no way out by a dummy, and an engine has one default route to give, without a metric.
        let mut network = network;
        network.settings.internal |= network.has_own_dummy();
        let mut routes = plan::endpoint(&network, &endpoint).routes;
        if let Some(server) = plan::dns::on_lan(&network).filter(|server| self.has_way_to(*server, &id, sandbox)) {
            // An engine's routes have no metric, and a second one to the same place would keep the container from
            // starting.
            routes.retain(|route| route.destination.addr() != server);
        }
        routes.iter_mut().for_each(|route| give_next_hop(route, &network, &endpoint));
        let ifname = endpoint.ifname;
        Ok(JoinedLink { link, ifname, routes, lets_out: driver.is_overlay() && !network.settings.internal })
    }

    /// The engine is about to bring an endpoint's link back. One that is not known was gone before.
    ///
    /// # Errors
    /// This host's own store cannot be written.
    pub fn leave_endpoint(&self, engine: Runtime, endpoint: &str) -> Result<(), Error> {
        let owner = owner(engine, endpoint);
        let _turn = self.locks.take([Lock::Owner(owner.clone())]);
        let Some(id) = self.handoff_to(&owner).map(|e| e.id) else { return Ok(()) };
        let _mine = self.locks.endpoint(&id);
        let Some((_, endpoint, handoff)) = self.handoff(&id) else { return Ok(()) };
        if handoff.stage != Stage::Reserved {
            self.set_handoff(Handoff { stage: Stage::Returned, ..handoff })?;
            self.emit(Notice::EndpointDisconnect, id.as_str(), endpoint.name.as_str(), &[]);
        }
        Ok(())
    }

    /// Takes an engine's endpoint away, wherever its link is. One that is not known was gone before.
    ///
    /// # Errors
    /// The link cannot be removed, or the record of it: the endpoint is still there.
    pub fn delete_endpoint(&self, engine: Runtime, endpoint: &str) -> Result<(), Error> {
        let owner = owner(engine, endpoint);
        let _turn = self.locks.take([Lock::Owner(owner.clone())]);
        let Some(id) = self.handoff_to(&owner).map(|e| e.id) else { return Ok(()) };
        let _mine = self.locks.endpoint(&id);
        self.detach(&id)
    }

    /// The endpoint of an owner on this host, but one that is going.
    fn handoff_to(&self, owner: &Owner) -> Option<Endpoint> {
        let state = self.state();
        let known = |id: &EndpointId| state.endpoints.get(id).filter(|e| e.owner.as_ref() == Some(owner));
        state.engines.handoff.keys().find_map(known).cloned()
    }

    /// An endpoint that an engine has, with its network and how far it is.
    pub(crate) fn handoff(&self, id: &EndpointId) -> Option<(Network, Endpoint, Handoff)> {
        let state = self.state();
        let (endpoint, handoff) = (state.endpoints.get(id)?, state.engines.handoff.get(id)?);
        Some((state.networks.get(&endpoint.network)?.clone(), endpoint.clone(), handoff.clone()))
    }

    /// How far an engine is with an endpoint; none: the endpoint is ours alone.
    pub(crate) fn stage(&self, id: &EndpointId) -> Option<Stage> {
        self.state().engines.handoff.get(id).map(|h| h.stage)
    }

    /// Where an endpoint stands that is in no sandbox.
    pub(crate) fn on_host(&self) -> Attachment {
        Attachment { path: HOST.into(), namespace: self.this_host.namespace.clone(), process: None, sandbox: None }
    }

    /// Notes how far an endpoint is, durably first.
    pub(crate) fn set_handoff(&self, handoff: Handoff) -> Result<(), Error> {
        let since = match self.stage(&handoff.endpoint) {
            Some(stage) if stage == handoff.stage => handoff.since,
            _ => now(),
        };
        let handoff = Handoff { since, ..handoff };
        let key = key(&handoff.endpoint);
        let txn = Txn::new().put(key.clone(), self.own_record(&key, &handoff));
        self.commit_local("save the setup stage of endpoint", handoff.endpoint.short(), txn)?;
        self.state().engines.handoff.insert(handoff.endpoint.clone(), handoff);
        Ok(())
    }

    /// Forgets how far an endpoint is that is gone.
    pub(crate) fn forget_handoff(&self, id: &EndpointId) -> Result<(), Error> {
        if self.state().engines.handoff.contains_key(id) {
            self.commit_local("delete the setup stage of endpoint", id.short(), Txn::new().delete(key(id)))?;
            self.state().engines.handoff.remove(id);
        }
        Ok(())
    }

    pub(crate) fn load_handoff(&self) -> Result<(), Error> {
        let all: Vec<Handoff> = records::list(self.local.as_ref(), PREFIX)?;
        self.state().engines.handoff = all.into_iter().map(|h| (h.endpoint.clone(), h)).collect();
        Ok(())
    }

    /// An endpoint as an engine asks for it, with its lease where a DHCP server gives the addresses. An engine that has
    /// an address plan asks that for one first, and names the endpoint later: too late for the server.
    fn lease_handoff(
        &self,
        network: &Network,
        id: &EndpointId,
        owner: Owner,
        wish: &EngineEndpoint,
    ) -> Result<(EndpointRequest, Option<HeldLease>), Error> {
        let mut asked = EndpointRequest { mac: wish.mac, owner: Some(owner), ..EndpointRequest::default() };
        if network.settings.dhcp && wish.addr.is_some() {
            return Err(not_by_plan(&network.name));
        }
        if network.settings.dhcp && asked.mac.is_none() && self.away().is_some() {
            asked.mac = lent::mac_of_departed(&self.state(), &network.id, id);
        }
        let lease = self.obtain_lease(network.id.as_str(), id, &mut asked, &self.on_host())?;
        Ok((asked, lease))
    }

    /// Takes name, addresses and MAC in memory.
    fn take_handoff(
        &self,
        id: EndpointId,
        network: &NetworkId,
        asked: EndpointRequest,
        wish: &EngineEndpoint,
    ) -> Result<Taken<'_>, Error> {
        let random: [u8; 6] = entropy()?;
        let owner = asked
            .owner
            .clone()
            .ok_or_else(|| Error::Internal("the container runtime did not specify an owner for the endpoint".into()))?;
        let short = owner.container.get(..12).unwrap_or(&owner.container);
        let name = Name::new(NameKind::Endpoint, &format!("{}-{short}", owner.engine))?;
        let at = self.on_host();
        let mut state = self.state();
        let network = state.network(network.as_str())?.clone();
        check_request(&state, &network, &name, &asked, &at)?;
        let given: Vec<IpNet> = wish.addr.map(IpNet::V4).into_iter().chain(wish.addrv6.map(IpNet::V6)).collect();
        // What a DHCP server gives again was the container's before.
        let leased = asked.ip.and_then(|ip| Some(IpNet::V4(ipnet::Ipv4Net::new(ip, asked.prefix?).ok()?)));
        let had = if given.is_empty() { leased.as_slice() } else { &given };
        let reused = lent::entry_with(&state, &self.locks, &network, had);
        if let (None, Some(reason)) = (&reused, self.away()) {
            return Err(Error::AwayAddress { network: network.name.to_string(), reason });
        }
        let as_given = || EndpointInterface { addr: wish.addr, addrv6: wish.addrv6, mac: mac(&network, wish, random) };
        let (ep_iface, bound) = match (&reused, given.is_empty()) {
            (Some((entry, _)), true) => {
                (EndpointInterface { mac: asked.mac, ..entry.departed.ep_iface.clone() }, BTreeMap::new())
            }
            (Some(_), false) => (as_given(), BTreeMap::new()),
            (None, true) => (claim(&mut state, &network, &asked, random)?, BTreeMap::new()),
            (None, false) => {
                let bound = take_given(&mut state, &network, &given)?;
                (as_given(), bound)
            }
        };
        let endpoint = Endpoint {
            schema: Endpoint::SCHEMA,
            id,
            name,
            network: network.id.clone(),
            ep_iface,
            host: self.this_host.id.clone(),
            locator: self.vtep(),
            egress: Vec::new(),
            attachment: at,
            owner: Some(owner),
            ifname: wish.ifname.clone(),
            routes: asked.routes,
            route_priority: 0,
            route_metric: None,
            mtu: asked.mtu,
            published: Vec::new(),
            aliases: bound.values().find_map(|claim| claim.called.clone()).into_iter().collect(),
            fixed: bound.values().any(|c| c.fixed) || reused.as_ref().is_some_and(|(e, _)| e.is_lent_by_name()),
            created: now(),
        };
        if let Some((entry, _)) = &reused {
            state.outbox.put(OutboxEntry { successor: Some(endpoint.clone()), lent: None, ..entry.clone() });
        }
        state.add_endpoint(&endpoint, Phase::Creating);
        let seen = state.networks.revision(&network.id);
        Ok(Taken { network, endpoint, seen, bound, reused })
    }

    fn record_handoff(&self, taken: &Taken<'_>, handoff: Handoff) -> Result<(), Error> {
        let Taken { network, endpoint, seen, bound, reused } = taken;
        self.set_handoff(handoff)?;
        if let Some((entry, _)) = reused {
            return self.queue_successor(entry, endpoint);
        }
        let bound = bound.iter().map(|(key, claim)| (key.clone(), claim.revision)).collect();
        self.write_bound_endpoint(network, endpoint, *seen, &bound)
    }

    /// After an endpoint could not be recorded: what stood alone stands alone again.
    fn give_back(&self, taken: Taken<'_>) {
        let Taken { network, endpoint, bound, reused, .. } = taken;
        {
            let mut state = self.state();
            state.forget_link(&endpoint);
            // What it had from a departed endpoint stays that one's.
            for address in endpoint.ep_iface.addresses().filter(|_| reused.is_none()) {
                let key = records::claim_key(&network, address.addr());
                match bound.get(&key) {
                    Some(claim) => drop(state.addresses.reserved.insert(key, claim.clone())),
                    None => state.release_claim(&network.id, address.addr(), endpoint.fixed),
                }
            }
        }
        let forgotten = match &reused {
            Some((entry, _)) => self.update(entry),
            None => self.forget_unwritten(&endpoint),
        };
        if let Err(error) = forgotten.and_then(|()| self.forget_handoff(&endpoint.id)) {
            tracing::error!(%error, "failed to clear the endpoint's runtime state; will retry");
        }
        // Endpoints that were detached meanwhile left the overlay's namespace standing for this one.
        if let Err(error) = self.drop_idle(&network) {
            tracing::error!(network = %network.name, %error, "failed to remove unused network resources; will retry");
        }
    }
}

/// Takes addresses that an engine gives: those that stand alone for it, or as if it asked now. All or none.
fn take_given(
    state: &mut State,
    network: &Network,
    given: &[IpNet],
) -> Result<BTreeMap<String, ReservedAddress>, Error> {
    let (mut bound, mut claimed) = (BTreeMap::new(), Vec::new());
    let mut take = |address: &IpNet| -> Result<(), Error> {
        let subnet = network.subnet_of(address.addr()).filter(|s| s.prefix.prefix_len() == address.prefix_len());
        if subnet.is_none() {
            let subnets: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
            return Err(Error::Invalid(
                ErrorCode::AddressOutOfRange,
                format!("network {}: address {address} is outside its subnets ({})", network.name, subnets.join(", ")),
            ));
        }
        let key = records::claim_key(network, address.addr());
        if state.reserved_for(&network.id, &key).is_some()
            && let Some(alone) = state.addresses.reserved.remove(&key)
        {
            bound.insert(key, alone);
            return Ok(());
        }
        state.addresses.plan.claim(&network.name, address.addr()).map_err(Error::ipam(&network.name))?;
        claimed.push(address.addr());
        Ok(())
    };
    let outcome = given.iter().try_for_each(&mut take);
    if let Err(error) = outcome {
        for address in claimed {
            // Just claimed under the same lock.
            let _ = state.addresses.plan.release(&network.name, address);
        }
        state.addresses.reserved.extend(bound);
        return Err(error);
    }
    Ok(bound)
}

/// A routed link needs no next hop, as nobody on it answers ARP. But Docker sets a default route without one beside
/// those of the container's other networks, which the kernel refuses; of those with one it sets one network's. Any
/// address of the subnet will do, except the endpoint's own.
fn give_next_hop(route: &mut Route, network: &Network, endpoint: &Endpoint) {
    if route.destination.prefix_len() > 0 || route.via.is_some() {
        return;
    }
    let family = |a: &IpNet| a.addr().is_ipv6() == route.destination.addr().is_ipv6();
    let Some(own) = endpoint.ep_iface.addresses().find(family) else { return };
    let gateway = network.subnet_of(own.addr()).and_then(|s| s.gateway).filter(|g| own.contains(g));
    let others = || own.hosts().find(|a| *a != own.addr() && *a != own.network());
    route.via = gateway.or_else(others);
}

/// The MAC address of an endpoint whose addresses are given.
fn mac(network: &Network, wish: &EngineEndpoint, random: [u8; 6]) -> Option<MacAddr> {
    if !network.settings.driver.traits().has_own_mac {
        return None;
    }
    let from_ipv4 = wish.addr.filter(|_| network.settings.mac == MacPolicy::Ipv4).map(|a| MacAddr::from_ipv4(a.addr()));
    Some(wish.mac.or(from_ipv4).unwrap_or_else(|| MacAddr::from_entropy(random)))
}

/// What an endpoint that is there has, if that is what is asked for.
fn same_or_conflict(there: &Endpoint, wish: &EngineEndpoint) -> Result<EndpointInterface, Error> {
    let has = &there.ep_iface;
    let mac = wish.mac.is_none_or(|mac| has.mac == Some(mac));
    let given = wish.addr.is_some() || wish.addrv6.is_some();
    if mac && (!given || (wish.addr == has.addr && wish.addrv6 == has.addrv6)) {
        return Ok(has.clone());
    }
    Err(Error::Conflict(
        ErrorCode::EndpointExists,
        format!("endpoint {} already exists with different IP addresses", there.name),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    /// The others were detached while this endpoint needed the overlay's namespace; then it could not be recorded.
    #[test]
    fn a_failed_endpoint_leaves_no_namespace() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        let (id, owner) = (EndpointId::from_entropy([7; 32]), owner(Runtime::Docker, "0123456789abcdef"));
        let asked = EndpointRequest { owner: Some(owner), ..EndpointRequest::default() };
        let taken = host.engine.take_handoff(id, &network.id, asked, &EngineEndpoint::default()).unwrap();
        host.detach(&endpoint);
        assert_eq!(host.namespaces(), 1);
        host.engine.give_back(taken);
        assert_eq!(host.namespaces(), 0);
    }
}
