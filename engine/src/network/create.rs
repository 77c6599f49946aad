//! Networks: making and removing.

use crate::driver::dhcp_subnet::learnt;
use crate::network::draft::{Draft, settle_on};
use crate::parts::events::Notice;
use crate::parts::intent::{Intent, Subject};
use crate::parts::locks::Lock;
use crate::reference::words;
use crate::state::State;
use crate::state::phase::Phase;
use crate::state::request::{EndpointRequest, claim};
use crate::system::entropy;
use crate::{Engine, Error, records};
use kernel::Netns;
use model::view::{DryRun, NetworkCreated};
use model::{Endpoint, ErrorCode, Lease, Network, NetworkId, NetworkSpec, Resolved};
use plan::LinkPlan;
use std::net::Ipv4Addr;
use std::time::Duration;

/// How often a creation that lost a race on a shared store is tried, and the pause before the next try.
const TRIES: u32 = 64;
const RACE: Duration = Duration::from_millis(10);

impl Engine {
    /// Makes a network, and the parent that it asks for.
    ///
    /// # Errors
    /// The specification is wrong, its name or subnet is taken, the parent cannot carry it, or the kernel or the store
    /// refuses. Nothing is left of the network then.
    pub fn create_network(&self, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
        let mut tries = 0;
        loop {
            match self.try_create(spec) {
                Err(error) if tries < TRIES && self.lost_network_race(&error) => {
                    tries += 1;
                    std::thread::sleep(RACE);
                    self.await_refused();
                }
                done => return done.map_err(|error| self.in_words(&spec.name, error)),
            }
        }
    }

    /// Waits for the network that was quicker: ours stood in its way here, and would again.
    fn await_refused(&self) {
        for _ in 0..TRIES {
            if self.state().sync.postponed_networks.is_empty() || self.is_stopping() {
                return;
            }
            std::thread::sleep(RACE);
        }
    }

    /// Whether another host was quicker with a subnet or a VNI: its network is known in a moment.
    fn lost_network_race(&self, error: &Error) -> bool {
        let raced = |key: &str| key == records::ADDRESS_SPACE || key.starts_with(records::VNIS);
        self.is_shared() && error.conflicting_key().is_some_and(raced)
    }

    fn try_create(&self, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
        let spec = &self.with_real_parent(spec)?;
        let mut resolved = spec.resolve()?;
        if let Some(reason) = self.away() {
            return Err(Error::Away { network: spec.name.clone(), reason });
        }
        if resolved.learns_ipv4()
            && let Some(offer) = self.ask_what_is_offered(&resolved)?
        {
            self.learn(&mut resolved, &offer);
        }
        let id = NetworkId::from_entropy(entropy()?);
        let _mine = self.locks.take(self.parent_locks(&resolved.parent).into_iter().chain([Lock::Network(id.clone())]));
        let mut draft = self.draft(id, spec, resolved, |state, draft| {
            state.parents.extend(draft.make.iter().map(|l| (l.name.clone(), l.clone())));
        })?;
        if let Err(error) = self.carry_out_creation(&mut draft) {
            if let Err(undo) = self.withdraw_network(&draft.network, &draft.make) {
                tracing::error!(network = %draft.network.name, error = %undo, "failed to roll back network creation");
            }
            return Err(self.name_is_taken(&draft.network, error));
        }
        let network = &draft.network;
        self.state().networks.enter(&network.id, Phase::Ready);
        let attributes =
            [("driver", network.settings.driver.kind().to_string()), ("parent", words(network.parent.as_ref()))];
        self.emit(Notice::NetworkCreate, network.id.as_str(), network.name.as_str(), &attributes);
        self.probe_soon(network);
        let warnings = [draft.warnings.clone(), self.mtu_warnings(network)].concat();
        Ok(NetworkCreated { id: network.id.clone(), warnings })
    }

    /// A conflict on the name, in words.
    fn name_is_taken(&self, network: &Network, error: Error) -> Error {
        match error.conflicting_key() {
            Some(key) if key.starts_with("network-name/") => {
                Error::Conflict(ErrorCode::NetworkExists, format!("network {} already exists", network.name))
            }
            _ => error,
        }
    }

    /// What `create_network` would do.
    ///
    /// # Errors
    /// As those of [`Engine::create_network`], as far as they can be foreseen.
    pub fn plan_network(&self, spec: &NetworkSpec) -> Result<DryRun, Error> {
        let spec = &self.with_real_parent(spec)?;
        let mut resolved = spec.resolve()?;
        let offer = self.ask_what_is_offered(&resolved)?;
        if let Some(offer) = offer.as_ref().filter(|_| resolved.learns_ipv4()) {
            self.learn(&mut resolved, offer);
        }
        let looked = self.look(NetworkId::from_entropy(entropy()?), spec, &resolved)?;
        let mut rehearsal = self.state().clone();
        let mut draft = settle_on(&mut rehearsal, looked, resolved, spec)?;
        if self.has_shim_at_once(&draft.network) {
            rehearsal.claim_shim(&mut draft.network)?;
        }
        let show = |plan: LinkPlan| plan::commands(&plan::delta(&plan, None), &plan.link, None);
        let mut commands: Vec<String> = draft.make.iter().map(plan::provisioned).flat_map(show).collect();
        commands.extend(self.shim_plan(&draft.network).into_iter().flat_map(show));
        commands.extend(self.sample_endpoint(
            &mut rehearsal,
            &draft.network,
            offer.map(|offer| offer.address.addr()),
        )?);
        let warnings = [draft.warnings, self.mtu_warnings(&draft.network)].concat();
        Ok(DryRun { commands, subnets: draft.network.subnets, warnings })
    }

    fn draft(
        &self,
        id: NetworkId,
        spec: &NetworkSpec,
        resolved: Resolved,
        keep: impl FnOnce(&mut State, &Draft),
    ) -> Result<Draft, Error> {
        let looked = self.look(id, spec, &resolved)?;
        let mut state = self.state();
        let draft = settle_on(&mut state, looked, resolved, spec)?;
        keep(&mut state, &draft);
        Ok(draft)
    }

    /// Whether the network's record has the host's own addresses. Hosts that share a store get theirs later, each with
    /// its first endpoint.
    fn has_shim_at_once(&self, network: &Network) -> bool {
        network.settings.host_access && !self.is_shared()
    }

    fn carry_out_creation(&self, draft: &mut Draft) -> Result<(), Error> {
        self.intents.write(&Intent::network(&draft.network, &draft.make))?;
        let has_shim = self.has_shim_at_once(&draft.network);
        if has_shim {
            // The parents come before the record, because the host's addresses are probed there.
            self.provide_parents(draft)?;
            self.probe_next_anew(&draft.network);
            self.state().claim_shim(&mut draft.network)?;
            self.intents.write(&Intent::network(&draft.network, &draft.make))?;
        }
        let failed = || Error::store("record network", &draft.network.name);
        let pending = self.add_network_record(&draft.network, &draft.make, draft.space)?;
        let made = if has_shim { self.make_shim(draft) } else { self.provide_parents(draft) };
        let committed = pending.wait();
        if let Err(error) = &committed {
            self.store_failed(error);
        }
        made?;
        let revision = committed.map_err(failed())?.revision;
        if self.is_shared() {
            self.keep_network(&draft.network);
            // Before the network is settled: a list of the store that is older than this does not count.
            let mut state = self.state();
            let known = state.networks.revision(&draft.network.id).unwrap_or_default();
            state.networks.set_revision(&draft.network.id, revision.max(known));
        }
        self.intents.settle(Subject::Network(draft.network.id.clone()))
    }

    fn provide_parents(&self, draft: &Draft) -> Result<(), Error> {
        self.make_parents(&draft.network, &draft.make)?;
        self.widen_parents(&draft.network)
    }

    fn make_shim(&self, draft: &Draft) -> Result<(), Error> {
        if let Some(plan) = self.shim_plan(&draft.network) {
            self.remove_lost_shims(&plan)?;
            let made = self.apply_beside(&Netns::Host, plan.link.tag, plan::delta(&plan, None));
            made.map_err(Error::kernel("create the host interfaces for network", &draft.network.name))?;
        }
        Ok(())
    }

    /// What the network's first endpoint would be, in a sandbox of that name.
    fn sample_endpoint(
        &self,
        rehearsal: &mut State,
        network: &Network,
        ip: Option<Ipv4Addr>,
    ) -> Result<Vec<String>, Error> {
        const SANDBOX: &str = "SANDBOX";
        let ep_iface = claim(rehearsal, network, &EndpointRequest { ip, ..EndpointRequest::default() }, entropy()?)?;
        let namespace = model::NamespaceId { device: 0, inode: 0, boot: String::new() };
        let endpoint = model::Endpoint {
            schema: model::Endpoint::SCHEMA,
            id: model::EndpointId::from_entropy(entropy()?),
            name: network.name.clone(),
            network: network.id.clone(),
            ep_iface,
            host: self.this_host.id.clone(),
            locator: self.vtep(),
            egress: Vec::new(),
            attachment: model::Attachment { path: SANDBOX.into(), namespace, process: None, sandbox: None },
            owner: None,
            ifname: None,
            routes: None,
            route_priority: 0,
            route_metric: None,
            mtu: None,
            published: Vec::new(),
            aliases: Vec::new(),
            fixed: false,
            created: network.created,
        };
        let mut commands = vec![format!("# for each endpoint (the first one is shown, in namespace {SANDBOX}):")];
        if network.settings.driver.is_overlay() {
            commands = self.sample_overlay(network, &endpoint, SANDBOX)?;
        } else {
            let plan = plan::endpoint(network, &endpoint);
            commands.extend(plan::commands(&plan::delta(&plan, None), &plan.link, Some(SANDBOX)));
        }
        if let Some(plan) = plan::dns::link(network, &self.this_host.id, &[&endpoint], None) {
            let place = plan::overlay::namespace_name(network);
            commands.extend(["# for the DNS server:".to_owned(), format!("ip netns add {place}")]);
            commands.extend(plan::commands(&plan::delta(&plan, None), &plan.link, Some(place)));
        }
        Ok(commands)
    }

    /// Gives a network to come the subnet in which a DHCP server offers addresses.
    fn learn(&self, resolved: &mut Resolved, offer: &Lease) {
        let mut subnet = learnt(offer);
        let state = self.state();
        let has = |e: &Endpoint| e.ep_iface.addresses().any(|address| Some(address.addr()) == subnet.gateway);
        if state.endpoints.values().chain(state.remote.values()).any(has) {
            // Its address is no network's to keep free: each lease names it.
            subnet.gateway = None;
        }
        resolved.warnings.push(format!("using subnet {} from DHCP server {}", subnet.prefix, offer.server));
        resolved.subnets.insert(0, subnet);
    }
}
