//! The link of an endpoint that an engine takes over: made in the host's namespace, found wherever the engine has put
//! it, deleted from there. What the engine does to it there is left alone: name, addresses, routes. Ours are an
//! overlay's port, and the peers.

use crate::place::place;
use crate::repair::reconcile::repair_failed;
use crate::{Engine, Error};
use kernel::{LinkRef, Netns, SandboxPath};
use model::view::Finding;
use model::{Attachment, Endpoint, EndpointId, FindingCode, Handoff, Network, Problem, Stage};
use plan::{LinkInfo, LinkNameSpec, LinkPlan, LinkTag, Op};
use std::net::IpAddr;
use std::path::Path;

/// The name of an endpoint's link while it waits for its engine.
fn waiting_name(endpoint: &EndpointId) -> String {
    format!("tl{}", endpoint.short())
}

impl Engine {
    /// The link in the host's namespace, made unless it is there; its name.
    pub(crate) fn stage_link(&self, network: &Network, endpoint: &Endpoint) -> Result<String, Error> {
        let failed = || Error::kernel("attach to network", &network.name);
        let tag = LinkTag::of(endpoint.id.as_str());
        let segment = self.ensure_segment(network)?;
        let there = self.kernel.observe(&Netns::Host, Some(&[tag])).map_err(failed())?;
        let name = match there.into_iter().next() {
            Some(link) => link.info.name,
            None => {
                let mut plan = self.endpoint_plan(network, endpoint, segment.as_ref());
                plan.link.title = LinkNameSpec::Exact(waiting_name(&endpoint.id).parse()?);
                // Nothing but the link, down: in the host's namespace it must not speak, and all else is the engine's.
                // By the alias it is known even if the records of it are lost.
                let ops = [Op::SetAlias(plan.link.alias.clone())];
                let ops = [Op::AddLink(plan.link)].into_iter().chain(ops).collect::<Vec<_>>();
                let made = self.kernel.apply(&Netns::Host, tag, &ops).map_err(failed())?;
                made.map_or_else(|| waiting_name(&endpoint.id), |link| link.name)
            }
        };
        if let Some(overlay_ns) = segment
            && let Some(port) = plan::overlay::port(network, endpoint, overlay_ns.mtu)
        {
            self.repair_port_of(&overlay_ns.place(), &port).map_err(failed())?;
        }
        Ok(name)
    }

    fn repair_port_of(&self, at: &Netns, port: &LinkPlan) -> Result<(), kernel::Error> {
        let seen = self.kernel.observe(at, Some(&[port.link.tag]))?;
        let ops = plan::delta(port, seen.first());
        if ops.is_empty() { Ok(()) } else { self.kernel.apply(at, port.link.tag, &ops).map(drop) }
    }

    /// Whether another endpoint leads to this name server from the sandbox that an engine is setting up.
    pub(crate) fn has_way_to(&self, server: IpAddr, endpoint: &EndpointId, sandbox: &Path) -> bool {
        let state = self.state();
        let beside = state.engines.handoff.values().filter(|other| other.endpoint != *endpoint);
        let mut inside = beside.filter(|other| other.sandbox.as_deref() == Some(sandbox));
        inside.any(|other| {
            let network = state.endpoints.get(&other.endpoint).and_then(|e| state.networks.get(&e.network));
            network.and_then(plan::dns::on_lan) == Some(server)
        })
    }

    /// Where an endpoint's link may be, besides the host's namespace.
    fn whereabouts(&self, handoff: &Handoff) -> Vec<SandboxPath> {
        let known = handoff.attachment.iter().map(|a| SandboxPath { path: a.path.clone(), id: a.namespace.clone() });
        let named = handoff.sandbox.iter().filter_map(|path| {
            let id = self.kernel.namespace(path).ok().filter(|id| *id != self.this_host.namespace)?;
            Some(SandboxPath { path: path.clone(), id })
        });
        let mut all: Vec<_> = known.chain(named).collect();
        all.dedup();
        all
    }

    /// Deletes the link wherever it is.
    pub(crate) fn remove_handoff_links(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        handoff: &Handoff,
    ) -> Result<(), kernel::Error> {
        let tag = LinkTag::of(endpoint.id.as_str());
        self.remove_port(network, endpoint)?;
        for sandbox in self.whereabouts(handoff) {
            self.kernel.apply(&Netns::Sandbox(sandbox), tag, &[Op::DelLink])?;
        }
        self.kernel.apply(&Netns::Host, tag, &[Op::DelLink]).map(drop)
    }

    /// A link is gone from the host's namespace: an engine may have taken it.
    pub(crate) fn link_left_host(&self, name: &str) {
        let waiting = {
            let state = self.state();
            let staged = state.engines.handoff.values().filter(|h| h.stage == Stage::Staged);
            staged.map(|h| h.endpoint.clone()).find(|id| waiting_name(id) == name)
        };
        if let Some((network, endpoint, _)) = waiting.and_then(|id| self.handoff(&id)) {
            self.reconcile_endpoint(&network, &endpoint);
        }
    }

    /// An endpoint that an engine has, as it must be as far as it is ours. What is wrong with it, if anything. The
    /// caller has it reserved.
    pub(crate) fn reconcile_handoff(&self, id: &EndpointId) -> Option<Problem> {
        let (network, endpoint, handoff) = self.handoff(id)?;
        match handoff.stage {
            Stage::Reserved | Stage::Returned => None,
            Stage::Staged => self.settle_staged(&network, &endpoint, &handoff).err().map(repair_failed),
            Stage::Live => self.keep_live(&network, &endpoint).err(),
        }
    }

    /// Whether the engine has taken the link: then it is found where the engine said.
    fn settle_staged(&self, network: &Network, endpoint: &Endpoint, handoff: &Handoff) -> Result<(), Error> {
        let tag = LinkTag::of(endpoint.id.as_str());
        for sandbox in self.whereabouts(handoff) {
            let at = Netns::Sandbox(sandbox.clone());
            let Some(link) = self.kernel.observe(&at, Some(&[tag])).ok().and_then(|seen| seen.into_iter().next())
            else {
                continue;
            };
            let attachment = Attachment { path: sandbox.path, namespace: sandbox.id, process: None, sandbox: None };
            self.set_handoff(Handoff { stage: Stage::Live, attachment: Some(attachment.clone()), ..handoff.clone() })?;
            self.state().endpoints.move_to(&endpoint.id, attachment.clone());
            self.state().endpoints.set_link(&endpoint.id, LinkRef::from(&link.info));
            self.greet(network, &Endpoint { attachment, ..endpoint.clone() }, &link.info);
        }
        self.repair_port(network, endpoint)
    }

    /// The engine sets the link up in a moment.
    fn greet(&self, network: &Network, endpoint: &Endpoint, link: &LinkInfo) {
        let link = LinkRef { mac: endpoint.ep_iface.mac.or(link.mac), ..LinkRef::from(link) };
        self.watch_and_announce(network, endpoint, &link);
    }

    fn keep_live(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Problem> {
        let tag = LinkTag::of(endpoint.id.as_str());
        let failed = Error::kernel("inspect endpoint", &endpoint.name);
        let seen = match self.kernel.observe(&place(&endpoint.attachment), Some(&[tag])) {
            // Its engine need not say goodbye.
            Err(error) if error.is_namespace_gone() => return self.detach(&endpoint.id).map_err(repair_failed),
            seen => seen.map_err(|error| Problem::new(FindingCode::InspectionFailed, failed(error)))?,
        };
        match seen.into_iter().next() {
            Some(link) => {
                self.state().endpoints.set_link(&endpoint.id, LinkRef::from(&link.info));
                self.repair_port(network, endpoint).map_err(repair_failed)
            }
            None => Err(interface_missing(network)),
        }
    }

    /// An engine renames a link after it has moved it, of which nobody tells: those that still have their first name
    /// are looked at before they are shown.
    pub(crate) fn learn_link_names(&self) {
        let unnamed: Vec<Endpoint> = {
            let state = self.state();
            let live = state.engines.handoff.values().filter(|h| h.stage == Stage::Live);
            let first = |id: &&EndpointId| state.endpoints.link(id).is_some_and(|link| link.name == waiting_name(id));
            live.map(|h| &h.endpoint).filter(first).filter_map(|id| state.endpoints.get(id).cloned()).collect()
        };
        for endpoint in unnamed {
            let tag = LinkTag::of(endpoint.id.as_str());
            // What can't be looked at now keeps its name till the next audit.
            for link in self.kernel.observe(&place(&endpoint.attachment), Some(&[tag])).unwrap_or_default() {
                self.state().endpoints.set_link(&endpoint.id, LinkRef::from(&link.info));
            }
        }
    }

    /// What is wrong with an endpoint that an engine has.
    pub(crate) fn check_handoff(&self, network: &Network, endpoint: &Endpoint, stage: Stage) -> Option<Finding> {
        let found = match stage {
            Stage::Live => self.keep_live_unchanged(network, endpoint).err()?,
            // The engine is at it, or its link is on its way.
            Stage::Reserved | Stage::Staged | Stage::Returned => return None,
        };
        Some(found.into_finding("endpoint", &endpoint.name))
    }

    fn keep_live_unchanged(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Problem> {
        let tag = LinkTag::of(endpoint.id.as_str());
        let failed = || Error::kernel("inspect endpoint", &endpoint.name);
        let seen = self.kernel.observe(&place(&endpoint.attachment), Some(&[tag]));
        let seen = seen.map_err(|error| Problem::new(FindingCode::InspectionFailed, failed()(error)))?;
        if seen.is_empty() { Err(interface_missing(network)) } else { Ok(()) }
    }

    /// Endpoints that their engine has forgotten, and notes of endpoints that are no more.
    pub(crate) fn sweep_handoff(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let (lost, notes): (Vec<EndpointId>, Vec<Handoff>) = {
            let state = self.state();
            if state.sync.first_pending {
                return Ok(Vec::new());
            }
            let stale = |h: &&Handoff| h.stage != Stage::Live && self.is_stale(h.since);
            let settled = |id: &EndpointId| !state.endpoints.is_changing(id);
            let known = |id: &&EndpointId| state.endpoints.contains_key(id);
            let old = state.engines.handoff.values().filter(stale).map(|h| &h.endpoint).filter(|id| settled(id));
            let unknown = state.engines.handoff.values().filter(|h| !known(&&h.endpoint) && settled(&h.endpoint));
            (old.filter(known).cloned().collect(), unknown.cloned().collect())
        };
        let mut done = Vec::new();
        for id in lost {
            let Some((network, endpoint, handoff)) = self.handoff(&id) else { continue };
            let Some(_mine) = self.locks.try_endpoint(&id) else { continue };
            // It may be in its sandbox, unnoticed.
            if !dry_run && handoff.stage == Stage::Staged {
                self.settle_staged(&network, &endpoint, &handoff)?;
            }
            if self.stage(&id) == Some(Stage::Live) {
                continue;
            }
            done.push(Finding::new(
                FindingCode::AbandonedEndpoint,
                "endpoint",
                &endpoint.name,
                "endpoint was abandoned by the container runtime",
            ));
            if !dry_run {
                self.detach(&id)?;
            }
        }
        if !dry_run {
            // The container of one that is not known may run all the same: this host may be on another store for a
            // while.
            let ended = |at: &SandboxPath| matches!(self.kernel.sandbox_exists(at), Ok(false));
            let over = notes.iter().filter(|note| self.whereabouts(note).iter().all(ended));
            over.map(|note| &note.endpoint).try_for_each(|id| self.forget_handoff(id))?;
        }
        Ok(done)
    }
}

fn interface_missing(network: &Network) -> Problem {
    let message = format!("interface on network {} is missing; hint: restart the container", network.name);
    Problem::new(FindingCode::InterfaceMissing, message)
}
