//! Creates and reconciles links that are handed off to a container runtime.
//!
//! A link is created in the host's namespace. The runtime moves it and manages its name, addresses and routes.
//! Trunkline continues to manage only the overlay bridge port and peers.

use std::path::Path;
use std::time::Duration;

use ipnet::IpNet;
use kernel::{LinkRef, Netns};
use model::view::Finding;
use model::{Attachment, Endpoint, EndpointId, FindingCode, Handoff, Network, Problem, Stage, Subject};
use plan::{Concealment, LinkInfo, LinkNameSpec, LinkTag, ObservedKind, ObservedLink, Op, Route};

use crate::context::Context;
use crate::docker::hold::UP_TIMEOUT;
use crate::docker::{hold, link_sysctls, recreate_link};
use crate::endpoints::detach;
use crate::interfaces::{links, namespaces, protect, sandbox};
use crate::managers::overlay::OverlayNamespace;
use crate::managers::set::Managers;
use crate::managers::{SandboxNeed, overlay, sandbox_setup};
use crate::registry::Registry;
use crate::{Error, findings, persist};

/// The time after `Join` within which a link that has left the host should have been found in its sandbox.
const MOVE_TIME: Duration = Duration::from_secs(10);

/// Creates the endpoint's link in the host's namespace if it does not exist, and returns its name.
pub(super) fn ensure_link(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    segment: Option<&OverlayNamespace>,
) -> Result<String, Error> {
    let failed = Error::kernel("attach to network", &network.name);
    if let Some(link) = links::staged_link(cx, &endpoint.id).map_err(&failed)? {
        // A wrong MTU does less harm than a failed `Join`.
        if let Err(error) = refresh_mtu(cx, network, endpoint, &link) {
            tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to update the MTU");
        }
        return Ok(link.name);
    }

    let mut plan = overlay::endpoint_links::endpoint_plan(cx, network, endpoint, segment);
    plan.link.name = LinkNameSpec::Exact(links::staged_link_name(&endpoint.id).parse()?);
    // Leave the link down and unconfigured, because it must not send traffic from the host's namespace. The alias
    // identifies the link even if its records are lost. dhcpcd brings up any link that it finds.
    let alias = plan.link.alias.clone();
    let ops = [Op::AddLink(plan.link), Op::SetAlias(alias), Op::Conceal(Concealment::Endpoint)];
    let created = cx.kernel.apply(&Netns::Host, LinkTag::of(endpoint.id.as_str()), &ops).map_err(&failed)?;
    Ok(created.map_or_else(|| links::staged_link_name(&endpoint.id), |link| link.name))
}

/// Gives a link from `CreateEndpoint` the network's current MTU, because updates skip links that are on the host.
fn refresh_mtu(cx: &Context, network: &Network, endpoint: &Endpoint, link: &LinkInfo) -> Result<(), kernel::Error> {
    if network.settings.driver.is_overlay() || endpoint.is_guarded(network) {
        return Ok(());
    }

    let planned = plan::endpoint(network, endpoint).link;
    let parent_mtu = match &network.parent {
        Some(parent) => cx.kernel.host_link(parent)?.map(|parent| parent.mtu),
        None => None,
    };
    if let Some(mtu) = planned.mtu.or(parent_mtu)
        && mtu != link.mtu
    {
        cx.kernel.apply(&Netns::Host, planned.tag, &[Op::SetMtu(mtu)])?;
    }
    Ok(())
}

/// Makes the endpoint's link ready for the runtime to move, and returns its name.
pub(super) fn stage_link(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<String, Error> {
    let failed = Error::kernel("attach to network", &network.name);
    let tag = LinkTag::of(endpoint.id.as_str());
    let segment = managers.overlay.ensure_segment(cx, network)?;
    let hold = hold::prepare_join(cx, managers, network, endpoint)?;

    let name = ensure_link(cx, network, endpoint, segment.as_ref())?;

    if let Some(op) = hold {
        cx.kernel.apply(&Netns::Host, tag, &[op]).map_err(&failed)?;
    }
    if let Some(overlay_ns) = segment
        && let Some(port) = plan::overlay::port(network, endpoint, overlay_ns.mtu)
    {
        protect::protect_overlay_port(cx, &overlay_ns.netns(), network, endpoint, &port).map_err(&failed)?;
        links::converge_port(cx, &overlay_ns.netns(), &port).map_err(&failed)?;
    }
    managers.guard.converge(cx, network, endpoint)?;
    Ok(name)
}

/// Returns the routes of an endpoint that other endpoints in its sandbox may also have: those to the DNS server and for
/// multicast. Docker's routes have no metric, so a second such route would prevent the container from starting.
pub(super) fn shared_routes(network: &Network, endpoint: &Endpoint) -> Vec<Route> {
    [plan::dns::routes(network, endpoint), plan::multicast::routes(network, endpoint)].concat()
}

/// Returns the destinations of the [`shared_routes`] that other endpoints in `sandbox` already provide.
pub(super) fn routed_by_others(cx: &Context, endpoint: &EndpointId, sandbox: &Path) -> Vec<IpNet> {
    let registry = cx.registry.lock();
    let others = registry.runtimes.handoffs.values().filter(|other| other.endpoint != *endpoint);
    let inside = others.filter(|other| other.sandbox.as_deref() == Some(sandbox));
    let routes = inside.filter_map(|other| registry.endpoint_with_network(&other.endpoint));
    routes.flat_map(|(network, endpoint)| shared_routes(&network, &endpoint)).map(|route| route.destination).collect()
}

/// Adds the [`shared_routes`] of the remaining endpoints in `sandbox`, in case a removed one provided them.
pub(super) fn restore_shared_routes(cx: &Context, sandbox: &Path) {
    let remaining: Vec<(Network, Endpoint)> = {
        let registry = cx.registry.lock();
        let inside = registry
            .runtimes
            .handoffs
            .values()
            .filter(|other| other.stage == Stage::Live && other.sandbox.as_deref() == Some(sandbox));
        inside.filter_map(|other| registry.endpoint_with_network(&other.endpoint)).collect()
    };

    for (network, endpoint) in &remaining {
        let ops: Vec<Op> = shared_routes(network, endpoint).into_iter().map(Op::AddRoute).collect();
        if ops.is_empty() {
            continue;
        }
        let at = namespaces::netns_of(&endpoint.attachment);
        let tag = LinkTag::of(endpoint.id.as_str());
        if let Err(error) = links::apply_skipping_existing_routes(cx, &at, tag, ops) {
            // This is expected if the container is stopping.
            tracing::debug!(endpoint = %endpoint.display_name(), %error, "failed to restore DNS or multicast routes");
        }
    }
}

/// Reconciles a handoff endpoint and returns any problem that remains. The caller must hold the endpoint's lock.
pub(crate) fn reconcile_handoff(cx: &Context, managers: &Managers, id: &EndpointId) -> Option<Problem> {
    let (network, endpoint, handoff) = persist::find_handoff(cx, id)?;
    // Docker has forgotten a container that was starting when the power failed, and asks for its address again.
    if handoff.stage != Stage::Live && predates_boot(cx, &endpoint) {
        return detach::detach(cx, managers, id).err().map(findings::repair_failed);
    }

    match handoff.stage {
        Stage::Reserved | Stage::Returned => None,
        Stage::Staged => {
            reconcile_staged(cx, managers, &network, &endpoint, &handoff).err().map(findings::repair_failed)
        }
        Stage::Live => reconcile_live(cx, managers, &network, &endpoint, &handoff).err(),
    }
}

fn predates_boot(cx: &Context, endpoint: &Endpoint) -> bool {
    endpoint.attachment.namespace.boot != cx.this_host.namespace.boot
}

/// Reconciles a handoff right after the runtime has changed its sandbox, if a manager is waiting for that. Returns
/// whether it did.
///
/// Unlike other reconciliations, this one waits for the endpoint's lock, because the container is about to send.
pub(crate) fn follow_handoff(cx: &Context, managers: &Managers, id: &EndpointId) -> bool {
    let Some((network, endpoint, _)) = persist::find_handoff(cx, id) else { return false };
    let was_held = cx.registry.lock().endpoints.handoff_progress(id).is_held;
    if !was_held && sandbox_setup::sandbox_need(cx, managers, &network, &endpoint) == SandboxNeed::None {
        return false;
    }

    let _guard = cx.locks.endpoint(id);
    if let Some(problem) = reconcile_handoff(cx, managers, id) {
        tracing::warn!(endpoint = %endpoint.display_name(), ?problem, "failed to configure the sandbox; will retry");
        cx.registry.lock().endpoints.set_problem(id, Some(problem));
    }
    true
}

/// Lets the managers configure a container's new interface, if its peer `port` has come up on `docker_gwbridge`.
pub(crate) fn follow_docker_port(cx: &Context, managers: &Managers, port: &LinkInfo) {
    if port.kind != ObservedKind::Veth || port.master.is_none() || !port.carrier {
        return;
    }

    let mut configured = configured_overlay_handoffs(&cx.registry.lock());
    if configured.is_empty() || !sandbox::docker_bridge(cx).is_ok_and(|bridge| bridge == port.master) {
        return;
    }

    // Try the likely owners first, so that the start of one container does not inspect all others.
    configured.sort_by_key(|it| (it.port != Some(port.index), it.port.is_some(), std::cmp::Reverse(it.created)));
    let mut owner = None;
    for ConfiguredHandoff { id, namespace, port: known_port, .. } in configured {
        if owner.as_ref().is_some_and(|owner| *owner != namespace) {
            continue;
        }

        let has_port = known_port.is_some_and(|index| matches!(cx.kernel.host_link_by_index(index), Ok(Some(_))));
        if !has_port {
            follow_handoff(cx, managers, &id);
        }
        if cx.registry.lock().endpoints.handoff_progress(&id).egress_port == Some(port.index) {
            owner = Some(namespace);
        }
    }
}

/// An overlay endpoint whose sandbox has been configured.
struct ConfiguredHandoff {
    id: EndpointId,
    namespace: model::NamespaceId,
    created: model::Timestamp,
    /// The index of its egress port.
    port: Option<u32>,
}

fn configured_overlay_handoffs(registry: &Registry) -> Vec<ConfiguredHandoff> {
    let mut configured = Vec::new();
    for id in registry.runtimes.handoffs.keys() {
        let progress = registry.endpoints.handoff_progress(id);
        if progress.is_configured
            && let Some(endpoint) = registry.endpoints.get(id)
            && let Some(network) = registry.networks.get(&endpoint.network)
            && network.settings.driver.is_overlay()
        {
            configured.push(ConfiguredHandoff {
                id: id.clone(),
                namespace: endpoint.attachment.namespace.clone(),
                created: endpoint.created,
                port: progress.egress_port,
            });
        }
    }
    configured
}

/// Marks a staged handoff as live if the runtime has moved the link into its sandbox, then reconciles the endpoint.
pub(super) fn reconcile_staged(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    handoff: &Handoff,
) -> Result<(), Error> {
    let tag = LinkTag::of(endpoint.id.as_str());
    for sandbox in sandbox::candidate_sandboxes(cx, handoff) {
        let at = Netns::Sandbox(sandbox.clone());
        let observed = match cx.kernel.observe(&at, Some(&[tag])) {
            Err(error) if error.is_namespace_gone() => continue,
            observed => observed.map_err(Error::kernel("inspect container", endpoint.display_name()))?,
        };
        let Some(link) = observed.into_iter().next() else { continue };
        link_sysctls::apply(cx, network, endpoint, &at, &link.info)?;

        let attachment = Attachment { path: sandbox.path, namespace: sandbox.id, process: None, sandbox: None };
        persist::set_handoff(
            cx,
            Handoff { stage: Stage::Live, attachment: Some(attachment.clone()), ..handoff.clone() },
        )?;
        cx.registry.lock().endpoints.move_to(&endpoint.id, attachment.clone());

        let moved = Endpoint { attachment, ..endpoint.clone() };
        cx.registry.lock().endpoints.set_link(&endpoint.id, LinkRef::from(&link.info));
        links::watch_sandbox_of(cx, &moved);
        announce_once_up(cx, network, &moved, &link.info);
        // The managers configure all of the endpoint's interfaces together.
        let connected = managers.egress.repair_link(cx, network, &moved);
        // The reading above cannot be shared. It precedes the watch, so no event would report what it has missed.
        let _shared = cx.readings.share(&moved.attachment.namespace);
        let configured = hold::configure_moved_link(cx, managers, network, &moved, &link.info, UP_TIMEOUT);
        let repaired = managers.run_all(|manager| manager.reconcile_endpoint(cx, network, &moved));
        return connected.and(configured).and(repaired);
    }
    managers.run_all(|manager| manager.reconcile_endpoint(cx, network, endpoint))
}

/// Announces the addresses of a moved `link`, or notes that this is still to do.
///
/// Docker renames the link and brings it up only after the move. On a busy host, that can take long enough for all
/// announcements to be lost, and the LAN would go on sending to the previous owner of the address.
fn announce_once_up(cx: &Context, network: &Network, endpoint: &Endpoint, link: &LinkInfo) {
    let mut registry = cx.registry.lock();
    let mut progress = registry.endpoints.handoff_progress(&endpoint.id);
    progress.needs_announcement = !link.up;
    registry.endpoints.set_handoff_progress(&endpoint.id, progress);
    drop(registry);

    if link.up {
        links::announce(cx, network, endpoint, &LinkRef::from(link));
    }
}

fn reconcile_live(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    handoff: &Handoff,
) -> Result<(), Problem> {
    let failed = Error::kernel("inspect container", endpoint.display_name());
    let _shared = cx.readings.share(&endpoint.attachment.namespace);
    let observed = match sandbox::observe_endpoint(cx, endpoint) {
        // The runtime may delete a namespace without calling the plugin.
        Err(error) if error.is_namespace_gone() => {
            return detach::detach(cx, managers, &endpoint.id).map_err(findings::repair_failed);
        }
        observed => observed.map_err(|error| Problem::new(FindingCode::InspectionFailed, failed(error)))?,
    };

    let Some(link) = observed.into_iter().find(|link| !plan::is_unfinished(link)) else {
        return Err(interface_missing(network));
    };

    cx.registry.lock().endpoints.set_link(&endpoint.id, LinkRef::from(&link.info));
    let progress = cx.registry.lock().endpoints.handoff_progress(&endpoint.id);
    if progress.needs_announcement {
        announce_once_up(cx, network, endpoint, &link.info);
    }
    let lowered = lower_overlay_mtu(cx, managers, network, endpoint, &link);
    let configured = hold::configure_moved_link(cx, managers, network, endpoint, &link.info, Duration::ZERO);
    let repaired = managers.run_all(|manager| manager.reconcile_endpoint(cx, network, endpoint));
    if !network.settings.driver.is_overlay()
        && let Err(error) = recreate_link::record_interface(cx, handoff, &link)
    {
        tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to record the interface");
    }
    lowered.and(configured).and(repaired).map_err(findings::repair_failed)
}

/// Lowers the MTU of a container's interface to its overlay's, which shrinks if the host moves to another underlay.
fn lower_overlay_mtu(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    link: &ObservedLink,
) -> Result<(), Error> {
    let Some(segment) = managers.overlay.segment_of(network) else { return Ok(()) };
    let plan = overlay::endpoint_links::endpoint_plan(cx, network, endpoint, Some(&segment));
    let ops = plan::restore(&plan, Some(link));
    if ops.is_empty() {
        return Ok(());
    }

    let failed = Error::kernel("lower the MTU of container", endpoint.display_name());
    cx.kernel.apply(&namespaces::netns_of(&endpoint.attachment), plan.link.tag, &ops).map_err(failed)?;
    cx.readings.invalidate(&endpoint.attachment.namespace);
    cx.registry.lock().endpoints.set_link(&endpoint.id, LinkRef { mtu: segment.mtu, ..LinkRef::from(&link.info) });
    Ok(())
}

/// Reports a link that the runtime has taken, but that has not been found in any sandbox.
fn check_staged(cx: &Context, endpoint: &Endpoint) -> Option<Finding> {
    let age = cx.registry.lock().runtimes.stage_age(&endpoint.id);
    if age < MOVE_TIME.min(cx.config.runtime_grace_period) || links::staged_link(cx, &endpoint.id).ok()?.is_some() {
        return None;
    }

    let name = endpoint.container.name.as_ref();
    let restart = name.map_or_else(|| "restart the container".into(), |name| format!("run `docker restart {name}`"));
    let message = format!(
        "the endpoint never became ready: Docker took its interface, but the daemon cannot find it, so its port \
         mappings, DNS and host access are missing; hint: {restart}; if that does not help, let the daemon see \
         Docker's processes and mounts"
    );
    Some(findings::endpoint_finding(FindingCode::EndpointNotReady, endpoint, message))
}

/// Reports a handoff endpoint whose link is missing or cannot be inspected.
pub(crate) fn check_handoff(cx: &Context, network: &Network, endpoint: &Endpoint, stage: Stage) -> Option<Finding> {
    if stage == Stage::Staged {
        return check_staged(cx, endpoint);
    }
    // In the other stages, the link does not exist yet, or the runtime may be moving it.
    if stage != Stage::Live {
        return None;
    }

    let failed = Error::kernel("inspect container", endpoint.display_name());
    let problem = match sandbox::observe_endpoint(cx, endpoint) {
        Ok(observed) if observed.is_empty() => interface_missing(network),
        Ok(_) => return None,
        Err(error) => Problem::new(FindingCode::InspectionFailed, failed(error)),
    };
    Some(problem.into_finding(Subject::Endpoint, endpoint.display_name()))
}

/// Removes endpoints that their runtime has abandoned, and handoff records that have no endpoint.
///
/// A container can take any time to start. Age is therefore enough only if an operator has
/// asked (`is_requested`). Otherwise, the container must have left, or the host must have rebooted.
pub(crate) fn sweep_handoff(
    cx: &Context,
    managers: &Managers,
    dry_run: bool,
    is_requested: bool,
) -> Result<Vec<Finding>, Error> {
    let registry = cx.registry.lock();
    if registry.sync.first_pending() {
        return Ok(Vec::new());
    }
    let mut abandoned = Vec::new();
    let mut orphans = Vec::new();
    for handoff in
        registry.runtimes.handoffs.values().filter(|handoff| !registry.endpoints.is_changing(&handoff.endpoint))
    {
        match registry.endpoints.get(&handoff.endpoint) {
            Some(endpoint) if is_abandoned(cx, &registry, endpoint, handoff, is_requested) => {
                abandoned.push(endpoint.id.clone())
            }
            Some(_) => {}
            None => orphans.push(handoff.clone()),
        }
    }
    drop(registry);

    let mut findings = Vec::new();
    for id in abandoned {
        // Docker sets up a container's networks in turn, so a request that waits for a DHCP server holds up the others.
        if cx.locks.is_serving_runtime() {
            continue;
        }
        let Some((network, endpoint, handoff)) = persist::find_handoff(cx, &id) else { continue };
        let Some(_guard) = cx.locks.try_endpoint(&id) else { continue };
        // The runtime may have moved the link into the sandbox since the last check.
        if !dry_run && handoff.stage == Stage::Staged {
            reconcile_staged(cx, managers, &network, &endpoint, &handoff)?;
        }
        if persist::handoff_stage(cx, &id) == Some(Stage::Live) || may_be_in_unreadable_sandbox(cx, &handoff) {
            continue;
        }

        let problem = "interface was abandoned by the container runtime";
        findings.push(findings::endpoint_finding(FindingCode::UnusedResource, &endpoint, problem));
        if !dry_run {
            detach::detach(cx, managers, &id)?;
        }
    }

    if !dry_run {
        delete_orphaned_handoffs(cx, &orphans)?;
    }
    Ok(findings)
}

fn is_abandoned(cx: &Context, registry: &Registry, endpoint: &Endpoint, handoff: &Handoff, is_requested: bool) -> bool {
    if handoff.stage == Stage::Live {
        return false;
    }
    if predates_boot(cx, endpoint) {
        return true;
    }
    let may_expire = is_requested || handoff.stage == Stage::Returned;
    may_expire && registry.runtimes.stage_age(&endpoint.id) >= cx.config.runtime_grace_period
}

fn delete_orphaned_handoffs(cx: &Context, orphans: &[Handoff]) -> Result<(), Error> {
    for handoff in orphans {
        // Keep the record while its sandbox exists. The endpoint may be unknown only because this host is temporarily
        // using a different store.
        let sandboxes = sandbox::candidate_sandboxes(cx, handoff);
        if sandboxes.iter().all(|sandbox| matches!(cx.kernel.sandbox_exists(sandbox), Ok(false))) {
            persist::delete_handoff(cx, &handoff.endpoint)?;
        }
    }
    Ok(())
}

/// Returns whether a staged link has left the host, and its sandbox's path exists but could not be opened.
pub(super) fn may_be_in_unreadable_sandbox(cx: &Context, handoff: &Handoff) -> bool {
    handoff.stage == Stage::Staged
        && handoff.sandbox.as_ref().is_some_and(|path| path.try_exists().unwrap_or(true))
        && sandbox::candidate_sandboxes(cx, handoff).is_empty()
        && !matches!(links::staged_link(cx, &handoff.endpoint), Ok(Some(_)))
}

fn interface_missing(network: &Network) -> Problem {
    let message =
        format!("interface on network {} is missing; hint: restart the container if it does not return", network.name);
    Problem::new(FindingCode::InterfaceMissing, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::repair::reconcile_all;
    use crate::testing::test_host::TestHost;
    use crate::{RuntimeEndpoint, RuntimeNetwork};

    fn host_with_old_handoff(stage: Stage, has_rebooted: bool) -> TestHost {
        let mut host = TestHost::new();
        host.restart_without_grace();
        let cx = &host.engine.cx;
        let id = "1".repeat(64);
        let spec = model::NetworkSpec {
            driver: "macvlan".into(),
            subnets: vec!["10.9.0.0/24".into()],
            options: [("parent".into(), "eth0".into())].into(),
            ..Default::default()
        };
        host.engine
            .runtimes()
            .bind_network(&RuntimeNetwork { id: id.clone(), existing: None, spec, creation: None })
            .unwrap();
        host.engine.runtimes().create_endpoint(&id, &id, &RuntimeEndpoint::default()).unwrap();
        let mut registry = cx.registry.lock();
        let handoff = registry.runtimes.handoffs.values().next().unwrap().clone();
        if has_rebooted {
            registry.endpoints.get_mut(&handoff.endpoint).unwrap().attachment.namespace.boot = "earlier".into();
        }
        registry.runtimes.put_handoff(Handoff { stage, since: model::Timestamp(0), ..handoff });
        drop(registry);
        host
    }

    #[test]
    fn overlay_namespace_exists_from_the_creation_of_an_endpoint_until_its_deletion() {
        let host = TestHost::new();
        let endpoint = host.attach_docker(&host.network("overlay", "n", &[]));
        assert_eq!(host.namespaces(), 1);
        host.engine.runtimes().delete_endpoint(&endpoint).unwrap();
        assert_eq!(host.namespaces(), 0);
    }

    #[test]
    fn link_that_left_the_host_for_an_unknown_sandbox_is_reported() {
        let host = host_with_old_handoff(Stage::Staged, false);
        let cx = &host.engine.cx;
        let endpoint = cx.registry.lock().endpoints.values().next().unwrap().clone();
        let (network, _) = cx.registry.lock().endpoint_with_network(&endpoint.id).unwrap();
        ensure_link(cx, &network, &endpoint, None).unwrap();
        assert_eq!(check_handoff(cx, &network, &endpoint, Stage::Staged), None);

        cx.kernel.apply(&Netns::Host, LinkTag::of(endpoint.id.as_str()), &[Op::DelLink]).unwrap();
        assert_eq!(check_handoff(cx, &network, &endpoint, Stage::Staged).unwrap().code, FindingCode::EndpointNotReady);
    }

    #[test]
    fn join_corrects_an_outdated_mtu() {
        let host = TestHost::new();
        let cx = &host.engine.cx;
        let endpoint = host.attach_docker(&host.network("macvlan", "n", &[("parent", "eth0"), ("mtu", "1400")]));
        let id = cx.registry.lock().runtimes.handoffs.keys().next().unwrap().clone();
        cx.kernel.apply(&Netns::Host, LinkTag::of(id.as_str()), &[Op::SetMtu(1300)]).unwrap();

        host.engine.runtimes().join_endpoint(&endpoint, Path::new("/run/netns/absent")).unwrap();
        assert_eq!(links::staged_link(cx, &id).unwrap().unwrap().mtu, 1400);
    }

    /// Docker starts its containers long before the first audit.
    #[test]
    fn startup_removes_the_unfinished_handoffs_of_an_earlier_boot() {
        for stage in [Stage::Reserved, Stage::Staged, Stage::Returned] {
            for has_rebooted in [false, true] {
                let host = host_with_old_handoff(stage, has_rebooted);
                reconcile_all(&host.engine.cx, &host.engine.managers);
                assert_eq!(host.engine.endpoints().is_empty(), has_rebooted, "{stage:?} {has_rebooted}");
            }
        }
    }

    #[test]
    fn old_handoff_is_removed_only_with_evidence_or_on_request() {
        for (stage, has_rebooted, is_requested, is_kept) in [
            (Stage::Reserved, false, false, true),
            (Stage::Staged, false, false, true),
            (Stage::Staged, false, true, false),
            (Stage::Staged, true, false, false),
            (Stage::Returned, false, false, false),
        ] {
            let host = host_with_old_handoff(stage, has_rebooted);
            sweep_handoff(&host.engine.cx, &host.engine.managers, false, is_requested).unwrap();
            assert_eq!(host.engine.endpoints().len(), usize::from(is_kept), "{stage:?} {has_rebooted} {is_requested}");
        }
    }
}
