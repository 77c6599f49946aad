//! Attaches, updates and detaches the endpoints of `trunkline expose`, and stores which services should have one.
//!
//! The [`expose`] crate decides what these endpoints are, and the daemon follows the runtimes' containers.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use expose::{Choices, Lan, Target};
use ledger::{Holder, Input};
use model::mdns::MdnsStatus;
use model::view::EndpointView;
use model::{Endpoint, EndpointId, ErrorCode, LinkName, Name, Network, NetworkId};
use plan::nft::exposed::ExposedRules;
use store::Txn;

use crate::addresses::{claims, slots};
use crate::context::Context;
use crate::context::locks::Lock;
use crate::endpoints::attach::{Workload, pipeline};
use crate::endpoints::detach;
use crate::interfaces::replacement::Replacements;
use crate::managers::dns::mdns::container_at;
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::request::EndpointRequest;
use crate::schema::access;
use crate::views::objects;
use crate::{Error, persist, schema};

/// An address that only a default route covers (RFC 5737).
const DISTANT_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 254);

/// A handle for this host's exposed services.
#[derive(Clone, Copy)]
pub struct Exposed<'a> {
    cx: &'a Context,
    managers: &'a Managers,
}

impl<'a> Exposed<'a> {
    pub(crate) fn new(cx: &'a Context, managers: &'a Managers) -> Self {
        Self { cx, managers }
    }

    /// Reads the user's choices.
    ///
    /// # Errors
    /// Fails if the record cannot be read or is invalid.
    pub fn choices(self) -> Result<Choices, Error> {
        access::expose_choices(&*self.cx.local)
    }

    /// Replaces the user's choices.
    ///
    /// # Errors
    /// Fails if the embedded store cannot be written.
    pub fn save(self, choices: &Choices) -> Result<(), Error> {
        let txn = Txn::new().put(access::EXPOSE_CHOICES, schema::json(choices));
        access::commit_to(&*self.cx.local, "save", "the list of exposed services", txn)?;
        self.managers.dns.set_given_names(self.cx, choices);
        Ok(())
    }

    /// Returns the network `reference`.
    ///
    /// # Errors
    /// Fails if it does not exist, or if services cannot be exposed on it.
    pub fn network(self, reference: &str) -> Result<Network, Error> {
        let network = self.cx.registry.lock().network(reference)?.clone();
        let name = &network.name;
        let message = if !plan::ports::is_supported(&network) || network.settings.driver.is_routed() {
            format!("network {name} is not an open LAN network; hint: choose one that `trunkline setup` created")
        } else if !network.settings.mdns {
            format!("network {name} has no .local names; hint: run `trunkline network update -o mdns=true {name}`")
        } else if !network.ipv4() && !network.settings.dhcp {
            format!("network {name} has no IPv4 addresses; hint: choose one that `trunkline setup` created")
        } else if let Some(parent) = &network.parent
            && self.host_addresses(Some(parent)).is_empty()
        {
            let advice = Replacements::read(self.cx)?.advice(self.cx, parent);
            let hint =
                advice.unwrap_or_else(|| "give it one, or connect the containers to that network instead".into());
            format!("this host has no IPv4 address on {parent}, so its ports are not on network {name}; hint: {hint}")
        } else {
            return Ok(network);
        };
        Err(Error::Invalid(ErrorCode::Unsupported, message))
    }

    /// Returns the host's IPv4 addresses on `parent`, or else the one from which it reaches its router.
    fn host_addresses(self, parent: Option<&LinkName>) -> BTreeSet<IpAddr> {
        let Some(parent) = parent else {
            let route = self.cx.kernel.route_to(DISTANT_ADDRESS.into()).ok().flatten();
            return route.and_then(|route| route.source).into_iter().collect();
        };
        let registry = self.cx.registry.lock();
        let own = registry.addresses.excluded.local().filter(|(link, _)| *link == parent.as_str());
        own.map(|(_, address)| address).filter(IpAddr::is_ipv4).collect()
    }

    /// Describes this host and the containers that their runtimes have attached to `network`.
    pub fn lan(self, network: &str) -> Lan {
        let parent = self.cx.registry.lock().networks.named(network).and_then(|network| network.parent.clone());
        let mut lan = Lan { addresses: self.host_addresses(parent.as_ref()), ..Lan::default() };
        lan.host = self.cx.this_host.name.split('.').next().unwrap_or_default().to_owned();
        lan.containers = self.managers.exposed.joining_containers();
        for name in [kernel::hostname(), self.cx.this_host.name.clone()] {
            lan.names.extend(name.split('.').next().map(str::to_ascii_lowercase));
        }

        let registry = self.cx.registry.lock();
        let Some(network) = registry.networks.named(network) else { return lan };
        lan.network = Some(network.id.clone());
        lan.addresses.extend(awaited_addresses(&registry.endpoints.on(&network.id), &lan.addresses));
        for endpoint in registry.endpoints.on(&network.id).into_iter().filter(|it| it.exposed.is_none()) {
            lan.endpoints.push(endpoint.clone());
            lan.containers.extend(endpoint.container.id.as_ref().map(Name::to_string));
            lan.names.extend(self.managers.dns.permitted_names(self.cx, endpoint).into_iter().map(|name| name.label));
        }
        lan
    }

    /// Updates the web ports of the services that have moved to the network itself, to match the saved choices.
    ///
    /// # Errors
    /// Fails if the record of an endpoint cannot be written.
    pub fn update_given_ports(self) -> Result<(), Error> {
        let registry = self.cx.registry.lock();
        let is_outdated = |it: &&Endpoint| it.given_web_port != self.managers.dns.given_web_port(&registry, it);
        let outdated: Vec<EndpointId> =
            registry.endpoints.values().filter(is_outdated).map(|it| it.id.clone()).collect();
        drop(registry);

        for id in &outdated {
            let _guard = self.cx.locks.endpoint(id);
            let Some(mut endpoint) = self.cx.registry.lock().endpoints.get(id).cloned() else { continue };
            endpoint.given_web_port = self.managers.dns.given_web_port(&self.cx.registry.lock(), &endpoint);
            persist::update_endpoint(self.cx, &endpoint)?;
            self.managers.deliver_changes(self.cx);
        }
        Ok(())
    }

    /// Returns where the exposed addresses lead, or `None` if no rules are installed.
    pub fn rules(self) -> Option<ExposedRules> {
        self.managers.exposed.rules()
    }

    /// Lists the exposed endpoints, except those being attached or detached.
    pub fn endpoints(self) -> Vec<Endpoint> {
        let registry = self.cx.registry.lock();
        let exposed = registry.endpoints.values().filter(|endpoint| endpoint.exposed.is_some());
        exposed.filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id)).cloned().collect()
    }

    /// Lists the endpoints of the network `reference`, if all of them are this host's exposed ones.
    pub fn sole_users_of(self, reference: &str) -> Vec<Endpoint> {
        let registry = self.cx.registry.lock();
        let Ok(network) = registry.network(reference) else { return Vec::new() };
        let local = registry.endpoints.on(&network.id);
        if local.iter().any(|endpoint| endpoint.exposed.is_none()) || !registry.remote.on(&network.id).is_empty() {
            return Vec::new();
        }
        local.into_iter().cloned().collect()
    }

    /// Returns which names `endpoint` holds, and which belong to other machines.
    pub fn name_status(self, endpoint: &Endpoint) -> Option<MdnsStatus> {
        let mut status = self.managers.dns.mdns_status(&endpoint.id)?;
        status.conflicts.retain(|(_, address)| !self.is_own_address(&endpoint.network, *address));
        Some(status)
    }

    /// Returns whether one of this host's containers has `address` on the network `id`, or has just had it.
    pub fn is_own_address(self, id: &NetworkId, address: IpAddr) -> bool {
        let registry = self.cx.registry.lock();
        registry.networks.get(id).is_some_and(|network| slots::find(&registry, network, address).is_some())
    }

    /// Names whatever has `address` on `lan`, with its host if that is in the cluster.
    pub fn describe_neighbor(self, lan: &Lan, address: IpAddr) -> String {
        let registry = self.cx.registry.lock();
        match lan.network.as_ref().and_then(|network| container_at(&registry, network, address)) {
            Some(name) => format!("container {name}"),
            None => format!("the device at {address}"),
        }
    }

    /// Returns the exposed endpoint of another host that has both `address` and `name`, which lacks `.local`.
    pub fn remote_holder(self, name: &str, address: IpAddr) -> Option<Endpoint> {
        let registry = self.cx.registry.lock();
        let mut exposed = registry.remote.values().filter(|endpoint| endpoint.exposed.is_some());
        let is_holder = |endpoint: &&Endpoint| {
            endpoint.aliases.iter().any(|alias| alias.as_str() == name)
                && endpoint.ep_iface.addresses().any(|own| own.addr() == address)
        };
        exposed.find(is_holder).cloned()
    }

    /// Returns the view of an endpoint, unless it has been detached.
    pub fn view(self, id: &EndpointId) -> Option<EndpointView> {
        objects::endpoint_view(self.cx, self.managers, id).ok()
    }

    /// Gives `target` an endpoint on `network`.
    ///
    /// # Errors
    /// Fails for the same reasons as any other attach, or if the host's rules cannot be installed.
    pub fn attach(self, network: &str, target: &Target) -> Result<(), Error> {
        let network = self.network(network)?;
        let Target { exposed, container, aliases, options } = target.clone();
        let request = EndpointRequest { exposed: Some(exposed), container, aliases, options, ..Default::default() };

        self.managers.exposed.with_namespace(self.cx, |namespace| {
            let workload = Workload { request, namespace, handoff: None };
            pipeline::attach(self.cx, self.managers, network.id.as_str(), &workload).map(drop)
        })
    }

    /// Makes the endpoint `id` lead to `target`. It keeps its address.
    ///
    /// # Errors
    /// Fails if its record cannot be written, or if the rules cannot be installed.
    pub fn update(self, id: &EndpointId, target: &Target) -> Result<(), Error> {
        let _guard = self.cx.locks.endpoint(id);
        let Some(current) = self.cx.registry.lock().endpoints.get(id).cloned() else { return Ok(()) };
        let Target { exposed, container, aliases, options } = target.clone();
        persist::update_endpoint(
            self.cx,
            &Endpoint { exposed: Some(exposed), container, aliases, options, ..current },
        )?;

        self.managers.deliver_changes(self.cx);
        self.managers.exposed.converge(self.cx)
    }

    /// Asks the DHCP server of `network` whether it has no address left. Takes up to seven seconds.
    pub fn pool_seems_full(self, network: &str) -> bool {
        self.network(network).is_ok_and(|network| self.managers.dhcp.pool_seems_full(self.cx, &network))
    }

    /// Detaches an endpoint. Its address stays reserved for its container.
    ///
    /// # Errors
    /// Fails if its interface or its record cannot be removed.
    pub fn detach(self, id: &EndpointId) -> Result<(), Error> {
        // A runtime that attaches the container waits for this lock, so that the MAC address is free by then.
        let endpoint = self.cx.registry.lock().endpoints.get(id).cloned();
        let lock = endpoint.and_then(|it| Some(Lock::Identity(it.network.clone(), Holder::of(&it).identity()?)));
        let _guard = self.cx.locks.take(lock);
        detach::lock_and_detach(self.cx, self.managers, id)
    }

    /// Gives up the address and the lease of the detached container `name`, which is no longer to be exposed.
    pub fn release(self, name: &str) {
        let mut registry = self.cx.registry.lock();
        for (key, holder) in former_holders(&registry) {
            if holder.container.name.as_ref().is_some_and(|own| own.as_str() == name) {
                registry.update_ledger(Input::Erase(key, Box::new(holder)));
            }
        }
        drop(registry);

        claims::flush_or_defer(self.cx);
        self.managers.dhcp.release_ended(self.cx);
    }
}

/// Returns the host's addresses to which the ports of exposed `endpoints` are bound, if none of its `current` addresses
/// is on their LAN. Such ports would otherwise count as private, and lose their URLs whenever the link flaps.
fn awaited_addresses(endpoints: &[&Endpoint], current: &BTreeSet<IpAddr>) -> Vec<IpAddr> {
    let mut awaited = Vec::new();
    for endpoint in endpoints {
        let Some(target) = &endpoint.exposed else { continue };
        let mut subnets = endpoint.ep_iface.addresses();
        if !subnets.any(|subnet| current.iter().any(|address| subnet.contains(address))) {
            awaited.extend(target.forwards.iter().filter_map(|forward| forward.host_address).map(IpAddr::V4));
        }
    }
    awaited
}

/// Returns the idle addresses of exposed services, as claim keys.
fn former_holders(registry: &Registry) -> Vec<(String, Holder)> {
    let mut found = Vec::new();
    for slot in registry.ledger().slots().filter(|slot| slot.is_idle()) {
        for tenancy in slot.tenancies().iter().filter(|tenancy| tenancy.assignment.holder.is_exposed) {
            found.push((slot.place.key.clone(), tenancy.assignment.holder.clone()));
        }
    }
    found
}
