//! The link of an endpoint that an engine takes over: made in the host's namespace, found wherever the engine has put
//! it, deleted from there. What the engine does to it there is left alone: name, addresses, routes. Ours are an
//! overlay's port, and the peers.

use crate::Error;
use crate::context::Context;
use crate::findings::repair_failed;
use crate::host::links::{converge_link, waiting_name, watch_and_announce};
use crate::managers::overlay::links::{endpoint_plan, ensure_segment};
use crate::managers::set::Managers;
use crate::ops::endpoint::detach::detach;
use crate::ops::endpoint::links::whereabouts;
use crate::ops::endpoint::offline_ipam::is_stale;
use crate::persist::{find_handoff, forget_handoff, handoff_stage, set_handoff};
use crate::place::place;
use kernel::{LinkRef, Netns, SandboxPath};
use model::view::Finding;
use model::{Attachment, Endpoint, EndpointId, FindingCode, Handoff, Network, Problem, Stage};
use plan::{LinkInfo, LinkNameSpec, LinkTag, Op};
use std::net::IpAddr;
use std::path::Path;

/// The link in the host's namespace, made unless it is there; its name.
pub(super) fn stage_link(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<String, Error> {
    let failed = || Error::kernel("attach to network", &network.name);
    let tag = LinkTag::of(endpoint.id.as_str());
    let segment = ensure_segment(&managers.overlay, cx, network)?;
    let there = cx.kernel.observe(&Netns::Host, Some(&[tag])).map_err(failed())?;
    let name = match there.into_iter().next() {
        Some(link) => link.info.name,
        None => {
            let mut plan = endpoint_plan(network, endpoint, segment.as_ref());
            plan.link.title = LinkNameSpec::Exact(waiting_name(&endpoint.id).parse()?);
            // Nothing but the link, down: in the host's namespace it must not speak, and all else is the engine's.
            // By the alias it is known even if the records of it are lost.
            let ops = [Op::SetAlias(plan.link.alias.clone())];
            let ops = [Op::AddLink(plan.link)].into_iter().chain(ops).collect::<Vec<_>>();
            let made = cx.kernel.apply(&Netns::Host, tag, &ops).map_err(failed())?;
            made.map_or_else(|| waiting_name(&endpoint.id), |link| link.name)
        }
    };
    if let Some(overlay_ns) = segment
        && let Some(port) = plan::overlay::port(network, endpoint, overlay_ns.mtu)
    {
        converge_link(cx, &overlay_ns.place(), &port).map_err(failed())?;
    }
    Ok(name)
}

/// Whether another endpoint leads to this name server from the sandbox that an engine is setting up.
pub(super) fn has_way_to(cx: &Context, server: IpAddr, endpoint: &EndpointId, sandbox: &Path) -> bool {
    let registry = cx.registry.lock();
    let beside = registry.runtimes.handoffs().values().filter(|other| other.endpoint != *endpoint);
    let mut inside = beside.filter(|other| other.sandbox.as_deref() == Some(sandbox));
    inside.any(|other| {
        let network = registry.endpoints.get(&other.endpoint).and_then(|e| registry.networks.get(&e.network));
        network.and_then(plan::dns::on_lan) == Some(server)
    })
}

/// An endpoint that an engine has, as it must be as far as it is ours. What is wrong with it, if anything. The
/// caller has it reserved.
pub(crate) fn reconcile_handoff(cx: &Context, managers: &Managers, id: &EndpointId) -> Option<Problem> {
    let (network, endpoint, handoff) = find_handoff(cx, id)?;
    match handoff.stage {
        Stage::Reserved | Stage::Returned => None,
        Stage::Staged => settle_staged(cx, managers, &network, &endpoint, &handoff).err().map(repair_failed),
        Stage::Live => keep_live(cx, managers, &network, &endpoint).err(),
    }
}

/// Whether the engine has taken the link: then it is found where the engine said.
fn settle_staged(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    handoff: &Handoff,
) -> Result<(), Error> {
    let tag = LinkTag::of(endpoint.id.as_str());
    for sandbox in whereabouts(cx, handoff) {
        let at = Netns::Sandbox(sandbox.clone());
        let Some(link) = cx.kernel.observe(&at, Some(&[tag])).ok().and_then(|seen| seen.into_iter().next()) else {
            continue;
        };
        let attachment = Attachment { path: sandbox.path, namespace: sandbox.id, process: None, sandbox: None };
        set_handoff(cx, Handoff { stage: Stage::Live, attachment: Some(attachment.clone()), ..handoff.clone() })?;
        cx.registry.lock().endpoints.move_to(&endpoint.id, attachment.clone());
        cx.registry.lock().endpoints.set_link(&endpoint.id, LinkRef::from(&link.info));
        greet(cx, network, &Endpoint { attachment, ..endpoint.clone() }, &link.info);
    }
    managers.run_all(|manager| manager.reconcile_endpoint(cx, network, endpoint))
}

/// The engine sets the link up in a moment.
fn greet(cx: &Context, network: &Network, endpoint: &Endpoint, link: &LinkInfo) {
    let link = LinkRef { mac: endpoint.ep_iface.mac.or(link.mac), ..LinkRef::from(link) };
    watch_and_announce(cx, network, endpoint, &link);
}

fn keep_live(cx: &Context, managers: &Managers, network: &Network, endpoint: &Endpoint) -> Result<(), Problem> {
    let tag = LinkTag::of(endpoint.id.as_str());
    let failed = Error::kernel("inspect endpoint", &endpoint.name);
    let seen = match cx.kernel.observe(&place(&endpoint.attachment), Some(&[tag])) {
        // Its engine need not say goodbye.
        Err(error) if error.is_namespace_gone() => return detach(cx, managers, &endpoint.id).map_err(repair_failed),
        seen => seen.map_err(|error| Problem::new(FindingCode::InspectionFailed, failed(error)))?,
    };
    match seen.into_iter().next() {
        Some(link) => {
            cx.registry.lock().endpoints.set_link(&endpoint.id, LinkRef::from(&link.info));
            managers.run_all(|manager| manager.reconcile_endpoint(cx, network, endpoint)).map_err(repair_failed)
        }
        None => Err(interface_missing(network)),
    }
}

/// What is wrong with an endpoint that an engine has.
pub(crate) fn check_handoff(cx: &Context, network: &Network, endpoint: &Endpoint, stage: Stage) -> Option<Finding> {
    let found = match stage {
        Stage::Live => keep_live_unchanged(cx, network, endpoint).err()?,
        // The engine is at it, or its link is on its way.
        Stage::Reserved | Stage::Staged | Stage::Returned => return None,
    };
    Some(found.into_finding("endpoint", &endpoint.name))
}

fn keep_live_unchanged(cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Problem> {
    let tag = LinkTag::of(endpoint.id.as_str());
    let failed = || Error::kernel("inspect endpoint", &endpoint.name);
    let seen = cx.kernel.observe(&place(&endpoint.attachment), Some(&[tag]));
    let seen = seen.map_err(|error| Problem::new(FindingCode::InspectionFailed, failed()(error)))?;
    if seen.is_empty() { Err(interface_missing(network)) } else { Ok(()) }
}

/// Endpoints that their engine has forgotten, and notes of endpoints that are no more.
pub(crate) fn sweep_handoff(cx: &Context, managers: &Managers, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let (lost, notes): (Vec<EndpointId>, Vec<Handoff>) = {
        let registry = cx.registry.lock();
        if registry.sync.first_pending() {
            return Ok(Vec::new());
        }
        let stale = |h: &&Handoff| h.stage != Stage::Live && is_stale(cx, h.since);
        let settled = |id: &EndpointId| !registry.endpoints.is_changing(id);
        let known = |id: &&EndpointId| registry.endpoints.contains_key(id);
        let old = registry.runtimes.handoffs().values().filter(stale).map(|h| &h.endpoint).filter(|id| settled(id));
        let unknown = registry.runtimes.handoffs().values().filter(|h| !known(&&h.endpoint) && settled(&h.endpoint));
        (old.filter(known).cloned().collect(), unknown.cloned().collect())
    };
    let mut done = Vec::new();
    for id in lost {
        let Some((network, endpoint, handoff)) = find_handoff(cx, &id) else { continue };
        let Some(_guard) = cx.locks.try_endpoint(&id) else { continue };
        // It may be in its sandbox, unnoticed.
        if !dry_run && handoff.stage == Stage::Staged {
            settle_staged(cx, managers, &network, &endpoint, &handoff)?;
        }
        if handoff_stage(cx, &id) == Some(Stage::Live) {
            continue;
        }
        done.push(Finding::new(
            FindingCode::AbandonedEndpoint,
            "endpoint",
            &endpoint.name,
            "endpoint was abandoned by the container runtime",
        ));
        if !dry_run {
            detach(cx, managers, &id)?;
        }
    }
    if !dry_run {
        // The container of one that is not known may run all the same: this host may be on another store for a
        // while.
        let ended = |at: &SandboxPath| matches!(cx.kernel.sandbox_exists(at), Ok(false));
        let over = notes.iter().filter(|note| whereabouts(cx, note).iter().all(ended));
        over.map(|note| &note.endpoint).try_for_each(|id| forget_handoff(cx, id))?;
    }
    Ok(done)
}

fn interface_missing(network: &Network) -> Problem {
    let message = format!("interface on network {} is missing; hint: restart the container", network.name);
    Problem::new(FindingCode::InterfaceMissing, message)
}
