//! Endpoints: attaching and detaching.

use crate::driver::links::{ADDRESS_IN_USE, EXISTS};
use crate::parts::events::Notice;
use crate::parts::intent::{Intent, Subject};
use crate::parts::locks::LockGuard;
use crate::place::place;
use crate::records::former;
use crate::state::outbox::OutboxEntry;
use crate::state::phase::Phase;
use crate::state::request::{EndpointRequest, check_request, claim, endpoint_name, free_route_priority};
use crate::state::reuse::reuse_addresses;
use crate::system::{entropy, now};
use crate::{Caller, Engine, Error, records};
use kernel::{Announcement, LinkRef, Netns};
use model::request::{ConnectRequest, EndpointSpec};
use model::view::EndpointView;
use model::{Attachment, Endpoint, EndpointId, EndpointRoute, ErrorCode, Network, NetworkId, Runtime};
use std::net::IpAddr;
use std::time::Duration;

/// How often a link is tried whose address another one has, which may be of a namespace that is closing.
const PATIENCE: u32 = 100;
/// The same for an address that nobody asked for: the next one will do.
const SHORT_PATIENCE: u32 = 10;

/// The last rank tried for a default route in a sandbox where somebody else has some.
const LAST_RANK: u32 = 8;

/// How often an attach that lost a race on a shared store is tried, and the pause before the next try.
const TRIES: u32 = 32;
const RACE: Duration = Duration::from_millis(5);

/// What may help an attach that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retry {
    Nothing,
    /// A default route of a later rank.
    Rank(u32),
    /// Another look at the address plan: another host was quicker.
    Race,
    /// Another address: somebody answered its last probe, or has a link with its MAC address on the parent.
    Taken,
}

struct Failed {
    error: Error,
    retry: Retry,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self { error, retry: Retry::Nothing }
    }
}

/// An endpoint whose name and addresses are taken in memory.
struct Reserved<'a> {
    network: Network,
    endpoint: Endpoint,
    /// Those of its addresses that the plan chose. The others were probed a moment ago.
    chosen: Vec<IpAddr>,
    /// The network's record as it was seen on a shared store.
    seen: Option<u64>,
    /// How often the kernel is asked for a link whose address another one has.
    patience: u32,
    /// What the store is still to receive of the endpoint that had its addresses, while it is unreachable.
    reused: Option<OutboxEntry>,
    /// Keeps that from being sent meanwhile.
    _outbox_lock: Option<LockGuard<'a>>,
}

impl Engine {
    /// Attaches a namespace to a network, for root.
    ///
    /// # Errors
    /// Those of [`Engine::connect_for`].
    pub fn connect(&self, network: &str, request: &ConnectRequest) -> Result<EndpointView, Error> {
        self.connect_for(Caller::ROOT, network, request)
    }

    /// Attaches a namespace to a network.
    ///
    /// # Errors
    /// There is no such network or namespace, the caller may not name it, what is asked for is taken, or the kernel or
    /// the store refuses. Nothing is left of the endpoint then.
    pub fn connect_for(&self, caller: Caller, network: &str, request: &ConnectRequest) -> Result<EndpointView, Error> {
        if request.define.is_none() {
            // Before the target: who mixes them up is told of the network, which comes first.
            self.state().network(network)?;
        }
        let attachment = self.locate(&request.target)?;
        self.check_named(caller, &attachment)?;
        if let Some(definition) = &request.define {
            let mut definition = definition.clone();
            if request.endpoint.owner.as_ref().is_some_and(|owner| owner.engine == Runtime::Cni) {
                definition.labels.insert(crate::state::engine_networks::label(Runtime::Cni), definition.name.clone());
            }
            self.ensure_network(network, &definition)?;
        }
        let endpoint = self.attach(network, &request.endpoint, attachment)?;
        self.endpoint_view(&endpoint.id)
    }

    pub(crate) fn attach(&self, network: &str, spec: &EndpointSpec, at: Attachment) -> Result<Endpoint, Error> {
        let (mut rank, mut tries) = (0, 0);
        loop {
            match self.attach_ranked(network, spec, at.clone(), rank) {
                Err(Failed { retry: Retry::Rank(next), .. }) if next <= LAST_RANK => rank = next,
                Err(Failed { retry: Retry::Race, .. }) if tries < TRIES => {
                    tries += 1;
                    std::thread::sleep(RACE * tries.min(10));
                }
                Err(Failed { retry: Retry::Taken, .. }) if tries < TRIES => tries += 1,
                Err(Failed { error: Error::AwayAddress { .. }, .. }) if tries == 0 && self.await_late_store() => {
                    tries += 1
                }
                Err(Failed { error, .. }) if tries == 0 && error.is_network_full() => {
                    self.free_abandoned(network);
                    tries += 1;
                }
                done => return done.map_err(|failed| self.in_words(network, failed.error)),
            }
        }
    }

    /// Attaches with a default route of this rank ([`Endpoint::route_priority`]) or a later one.
    fn attach_ranked(&self, network: &str, spec: &EndpointSpec, at: Attachment, rank: u32) -> Result<Endpoint, Failed> {
        let mut wish = EndpointRequest::read(spec)?;
        // By its identifier from here on: another one may get its name meanwhile, which nobody has looked at.
        let network = self.prepare(network, &wish)?;
        let network = network.as_str();
        if self.away().is_none() && !self.state().outbox.is_empty() {
            // Names and addresses of those that left while the store was unreachable are free now.
            self.drain_outbox();
        }
        self.release_ended(network, &wish, &at)?;
        let id = EndpointId::from_entropy(entropy()?);
        let _mine = self.locks.endpoint(&id);
        let fixed = wish.ip.is_some() || wish.ip6.is_some();
        let any_will_do = wish.ip.is_none() && wish.mac.is_none();
        self.look_for_owners(network, &wish)?;
        self.look_for_new_owners(network, &id, &wish, &at)?;
        let lease = self.obtain_lease(network, &id, &mut wish, &at)?;
        let reserved = self.reserve_endpoint(id.clone(), network, wish, at, rank).inspect_err(|_| {
            let known = self.state().network(network).cloned();
            if let Ok(network) = known {
                self.return_lease(&network, &id);
            }
        })?;
        lease.into_iter().for_each(|lease| self.hold_lease(&id, lease));
        let (network, endpoint) = (&reserved.network, &reserved.endpoint);
        match self.carry_out(&reserved) {
            Ok(link) => {
                self.attached(network, endpoint, link.as_ref());
                Ok(reserved.endpoint)
            }
            Err(error) => {
                if let Err(undo) = self.withdraw_failed(&reserved) {
                    tracing::error!(
                        endpoint = %endpoint.name, error = %undo,
                        "failed to roll back an incomplete attach"
                    );
                    return Err(error.into());
                }
                if rank_is_taken(network, endpoint, &error) {
                    return Err(Failed { error, retry: Retry::Rank(endpoint.route_priority + 1) });
                }
                let lost =
                    || self.is_anothers(network, endpoint, &error) || self.is_former_taken(network, endpoint, &error);
                if any_will_do && lost() || !self.heard_among(network, &reserved.chosen).is_empty() {
                    return Err(Failed { error, retry: Retry::Taken });
                }
                Err(self.lost_race(network, endpoint, error, fixed))
            }
        }
    }

    /// Whether this host or somebody on the LAN has what is asked for. What is given out unasked was looked at ahead
    /// of time.
    fn look_for_owners(&self, reference: &str, wish: &EndpointRequest) -> Result<(), Error> {
        let network = self.state().network(reference)?.clone();
        wish.mac.map_or(Ok(()), |mac| self.refuse_mac_of_host(&network, mac))?;
        if network.ipv4() && wish.ip.is_none() || network.ipv6() && wish.ip6.is_none() {
            self.probe_next(&network);
        }
        let wanted = wish.addresses();
        if self.away().is_some() {
            self.look_at_vacant(&network, &wanted)?;
        }
        self.refuse_taken(&network, &wanted)
    }

    /// Whether the kernel refused a link because another one on the parent has its MAC address: that is made of the
    /// IPv4 address, by Docker's own driver too, so that the address is taken. It is not given out again.
    fn is_anothers(&self, network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
        let Error::Kernel { source, .. } = error else { return false };
        let (Some(addr), Some(mac)) = (endpoint.ep_iface.addr, endpoint.ep_iface.mac) else { return false };
        if source.errno() != Some(ADDRESS_IN_USE) || mac != model::MacAddr::from_ipv4(addr.addr()) {
            return false;
        }
        let parent = crate::reference::words(network.parent.as_ref());
        let who = format!("another interface on {parent} uses its MAC address {mac}");
        tracing::info!(network = %network.name, address = %addr.addr(), reason = who, "skipping IP address");
        self.state().note_outsider(network, addr.addr().into(), who);
        true
    }

    /// Detaches those that have what is asked for and whose namespace has ended: a container that is made anew at once
    /// is attached before the kernel tells of the earlier one's end.
    fn release_ended(&self, network: &str, wish: &EndpointRequest, at: &Attachment) -> Result<(), Error> {
        let (in_the_way, inside) = {
            let state = self.state();
            let network = state.network(network)?;
            let inside = state.endpoints.inside(&at.namespace).into_iter().filter(|e| e.network == network.id);
            let inside: Vec<Endpoint> = inside.cloned().collect();
            let lasting = former::lasting_name(wish.name.as_ref(), wish.owner.as_ref(), &wish.aliases);
            let same = |e: &&Endpoint| {
                wish.name.as_ref() == Some(&e.name)
                    || lasting.is_some() && lasting == former::name_of(e)
                    || wish.owner.is_some() && wish.owner == e.owner
                    || wish.mac.is_some() && wish.mac == e.ep_iface.mac
            };
            let mut found: Vec<Endpoint> = state.endpoints.on(&network.id).into_iter().filter(same).cloned().collect();
            found.extend(wish.addresses().into_iter().flat_map(|address| state.holders(network, address)));
            (found, inside)
        };
        // The kernel gives the inode of a namespace that ended to the next one: then these look as if they were here.
        for endpoint in inside {
            let _lock = self.locks.endpoint(&endpoint.id);
            if !self.has_its_link(&endpoint) {
                self.detach(&endpoint.id)?;
            }
        }
        self.detach_ended(in_the_way)
    }

    /// Detaches those of these endpoints whose namespaces have ended.
    pub(crate) fn detach_ended(&self, endpoints: Vec<Endpoint>) -> Result<(), Error> {
        self.refresh_unknown_links();
        for endpoint in endpoints {
            let Netns::Sandbox(at) = place(&endpoint.attachment) else { continue };
            // What can't be told is no end.
            if matches!(self.kernel.sandbox_exists(&at), Ok(false)) {
                let _lock = self.locks.endpoint(&endpoint.id);
                self.detach(&endpoint.id)?;
            }
        }
        Ok(())
    }

    /// Makes what a network needs on this host before its first endpoint here.
    fn prepare(&self, reference: &str, wish: &EndpointRequest) -> Result<NetworkId, Error> {
        let network = self.state().network(reference)?.clone();
        self.follow_network(&network)?;
        if wish.mac.is_some() {
            // It must be nobody's on the networks beside it, either.
            let beside = self.state().beside(&network);
            beside.iter().try_for_each(|network| self.follow_network(network))?;
        }
        if plan::overlay::has_egress(&network) {
            self.choose_egress_prefixes()?;
        }
        self.begin_use(&network)?;
        Ok(network.id)
    }

    fn withdraw_failed(&self, reserved: &Reserved<'_>) -> Result<(), Error> {
        let Some(reused) = &reserved.reused else {
            return self.withdraw_unclaimed(&reserved.network, &reserved.endpoint);
        };
        // Its addresses were another's before, and have no endpoint again.
        self.remove_endpoint_links(&reserved.network, &reserved.endpoint)?;
        self.restore_departure(reused)?;
        self.state().forget_link(&reserved.endpoint);
        self.drop_idle(&reserved.network)?;
        self.intents.settle(Subject::Endpoint(reserved.endpoint.id.clone()))
    }

    /// What a conflict on a shared store means: another host was quicker.
    fn lost_race(&self, network: &Network, endpoint: &Endpoint, error: Error, fixed: bool) -> Failed {
        let Some(key) = error.conflicting_key().filter(|_| self.is_shared()).map(str::to_owned) else {
            return error.into();
        };
        if let Some(address) = records::parse_claim(&key) {
            let mut state = self.state();
            // What the watch has told already is noted, or over.
            if error.conflicting_revision().is_none_or(|found| found > state.sync.seen) {
                state.addresses.note_others_claim(&key, &network.name, address);
            }
            drop(state);
            if fixed {
                return Error::Conflict(
                    ErrorCode::AddressInUse,
                    format!("network {}: address {address} is already in use on another host", network.name),
                )
                .into();
            }
        } else if key == records::endpoint_name_key(endpoint) {
            let holder = self.store.get(&key).ok().flatten();
            if holder.is_none_or(|holder| self.is_departed(&holder)) {
                // The store is just receiving that its endpoint left.
                return Failed { error, retry: Retry::Race };
            }
            let (name, network) = (&endpoint.name, &network.name);
            return Error::Conflict(
                ErrorCode::EndpointExists,
                format!("endpoint {name} already exists in network {network}"),
            )
            .into();
        }
        Failed { error, retry: Retry::Race }
    }

    /// Decides on name, addresses and MAC, and takes them in the address plan.
    fn reserve_endpoint(
        &self,
        id: EndpointId,
        reference: &str,
        mut wish: EndpointRequest,
        at: Attachment,
        rank: u32,
    ) -> Result<Reserved<'_>, Error> {
        let random: [u8; 6] = entropy()?;
        let wanted = wish.addresses();
        let by_name = !wanted.is_empty();
        let mut patience = if by_name || wish.mac.is_some() { PATIENCE } else { SHORT_PATIENCE };
        let mut state = self.state();
        let network = state.network(reference)?.clone();
        let name = endpoint_name(&state, &wish, &at, &id)?;
        check_request(&state, &network, &name, &wish, &at)?;
        let (ep_iface, reused, lock) = match self.away() {
            None => {
                if state.ask_for_former(&network, &name, &mut wish) {
                    // What is in the way may be its own earlier namespace.
                    patience = PATIENCE;
                }
                (claim(&mut state, &network, &wish, random)?, None, None)
            }
            Some(reason) => {
                let found = reuse_addresses(&state, &self.locks, &network, &wish, &name);
                let (iface, reused, lock) =
                    found.ok_or_else(|| Error::AwayAddress { network: network.name.to_string(), reason })?;
                (iface, Some(reused), Some(lock))
            }
        };
        // One who asks for a default route by the network itself wants no other.
        let default = |routes: &Vec<EndpointRoute>| routes.iter().any(|r| r.destination.prefix_len() == 0);
        let leaves = plan::overlay::has_egress(&network) && !wish.routes.as_ref().is_some_and(default);
        let way_out = match leaves {
            true => crate::state::egress::claim(&mut state.addresses.egress, &network),
            false => Ok(Vec::new()),
        };
        let mut endpoint = Endpoint {
            schema: Endpoint::SCHEMA,
            id,
            name,
            network: network.id.clone(),
            ep_iface,
            host: self.this_host.id.clone(),
            locator: self.vtep(),
            egress: Vec::new(),
            attachment: at,
            owner: wish.owner,
            ifname: wish.ifname,
            routes: wish.routes,
            route_priority: 0,
            route_metric: wish.metric,
            mtu: wish.mtu,
            published: wish.publish,
            aliases: wish.aliases,
            // A lease's address was asked for by nobody.
            fixed: by_name && !network.settings.dhcp,
            created: now(),
        };
        match way_out {
            Ok(addresses) => endpoint.egress = addresses,
            Err(error) => {
                if reused.is_none() {
                    state.release_addresses(&network, &endpoint);
                }
                return Err(error);
            }
        }
        if plan::needs_route_priority(&network, &endpoint) {
            endpoint.route_priority = free_route_priority(&state, &endpoint, rank);
        }
        if let Some(entry) = &reused {
            state.outbox.put(OutboxEntry { successor: Some(endpoint.clone()), ..entry.clone() });
        }
        state.add_endpoint(&endpoint, Phase::Creating);
        let seen = state.networks.revision(&network.id);
        let addresses = endpoint.ep_iface.addresses().map(|address| address.addr());
        let chosen = addresses.filter(|address| reused.is_none() && !wanted.contains(address)).collect();
        Ok(Reserved { network, endpoint, chosen, seen, reused, patience, _outbox_lock: lock })
    }

    /// The order of an attach. After an error the caller undoes what the intent names.
    fn carry_out(&self, reserved: &Reserved<'_>) -> Result<Option<LinkRef>, Error> {
        let Reserved { network, endpoint, chosen, seen, reused, patience, .. } = reserved;
        self.hold_ports(endpoint)?;
        // Before the first change: after a crash it tells what is to be undone.
        self.intents.write(&Intent::endpoint(network, endpoint))?;
        // On its way while the kernel works.
        let mut record = self.add_endpoint_record(network, endpoint, *seen, reused.as_ref())?;
        // Answers arrive while the link is made. A probe may precede the claim, because it has no sender address.
        let probe = self.probe_last(network, chosen);
        // The last step before something may be sent is to wait for the claims: whoever loses them has sent nothing.
        let link = probe.and_then(|probe| {
            Ok((self.make_endpoint_links(network, endpoint, *patience, || record.wait_claimed())?, probe))
        });
        if let Ok((Some(_), _)) = &link {
            self.watch_sandbox_of(endpoint);
        }
        // Before anybody is told, and before anything is undone.
        let durable = record.wait_durable();
        let (link, probe) = link?;
        durable?;
        // Before the announcement, which would take the address from its owner.
        if let Some(probe) = probe {
            self.refuse_answered(network, &probe, endpoint.ep_iface.mac, Duration::ZERO)?;
        }
        link.iter().for_each(|link| self.announce(network, endpoint, link));
        if network.settings.host_access {
            self.refresh_shim(network)?;
        }
        self.refresh_name_link(network);
        // The last: nothing is left to be undone.
        self.intents.settle(Subject::Endpoint(endpoint.id.clone()))?;
        Ok(link)
    }

    fn attached(&self, network: &Network, endpoint: &Endpoint, link: Option<&LinkRef>) {
        {
            let mut state = self.state();
            let stored = state.endpoints.written(&endpoint.id).is_some() || state.outbox.is_queued(&endpoint.id);
            debug_assert!(stored, "endpoint {:?} would be acknowledged without a record", endpoint.id);
            state.endpoints.enter(&endpoint.id, Phase::Ready);
            link.into_iter().for_each(|link| state.endpoints.set_link(&endpoint.id, link.clone()));
        }
        self.probe_soon(network);
        self.tell_gossip(network, endpoint, "join");
        let addresses: Vec<_> = endpoint.ep_iface.addresses().map(|a| a.to_string()).collect();
        let attributes = [("network", network.name.to_string()), ("addresses", addresses.join(" "))];
        self.emit(Notice::EndpointConnect, endpoint.id.as_str(), endpoint.name.as_str(), &attributes);
    }

    /// After a link was made: hears of its namespace's end, and lets neighbours forget an older MAC.
    pub(crate) fn watch_and_announce(&self, network: &Network, endpoint: &Endpoint, link: &LinkRef) {
        self.watch_sandbox_of(endpoint);
        self.announce(network, endpoint, link);
    }

    fn watch_sandbox_of(&self, endpoint: &Endpoint) {
        let Netns::Sandbox(sandbox) = place(&endpoint.attachment) else { return };
        if let Err(error) = self.kernel.watch_sandbox(&sandbox) {
            tracing::warn!(
                endpoint = %endpoint.name, %error,
                "failed to watch the network namespace; falling back to periodic checks"
            );
        }
    }

    fn announce(&self, network: &Network, endpoint: &Endpoint, link: &LinkRef) {
        let Netns::Sandbox(sandbox) = place(&endpoint.attachment) else { return };
        let advertise = network.settings.advertise;
        // Routed links answer no ARP: nobody remembers a MAC for them.
        let silent = network.settings.driver.is_routed();
        if let (Some(mac), false, 1..) = (link.mac, silent, advertise.count) {
            self.kernel.announce(Announcement {
                sandbox,
                link: link.name.clone(),
                index: link.index,
                mac,
                addresses: endpoint.ep_iface.addresses().map(|a| a.addr()).collect(),
                count: advertise.count,
                interval: Duration::from_millis(advertise.interval_ms.into()),
            });
        }
    }
}

/// Whether the kernel refused a default route because one of its metric is there already: not ours, for ours
/// are known, but that of an engine or of the sandbox's owner.
fn rank_is_taken(network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    let (Some(step), Some(EXISTS)) = (source.step(), source.errno()) else { return false };
    // A gateway outside the subnet has a route of its own, with the default route's metric.
    let ranked = |to: &ipnet::IpNet| to.prefix_len() == 0 || to.prefix_len() == to.max_prefix_len();
    let first = plan::delta(&plan::endpoint(network, endpoint), None);
    let second = plan::restore(&plan::overlay::egress(network, endpoint, &endpoint.egress), None);
    let refused = [first.get(step), second.get(step)];
    refused.iter().flatten().any(|op| matches!(op, plan::Op::AddRoute(route) if ranked(&route.destination)))
}
