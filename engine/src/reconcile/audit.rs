//! Removes unused resources, for `trunkline gc` and the periodic audit.

use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, FindingCode, LinkName, Network, Subject};

use crate::addresses::{kept, obsolete};
use crate::context::Context;
use crate::context::locks::Lock;
use crate::docker::{binding, dhcp_ipam, handoff_link, pending_pools, remove_network, session};
use crate::endpoints::{detach, evicted, orphans, reloads, run_sandboxes};
use crate::integrity::cleanup;
use crate::interfaces::namespaces;
use crate::managers::set::Managers;
use crate::networks::dismantle;
use crate::reconcile::{claim_audit, intents, repair};
use crate::registry::Registry;
use crate::{Error, findings};

/// The number of healthy networks with local endpoints that one periodic audit inspects.
const NETWORKS_PER_AUDIT: usize = 64;

/// Removes orphaned resources, rolls back interrupted operations, and repairs or removes invalid records. With
/// `dry_run`, only reports what it would do.
pub(crate) fn gc(cx: &Context, managers: &Managers, dry_run: bool) -> Result<Vec<Finding>, Error> {
    // Clean up locally first, so that interfaces are removed before their addresses are released.
    let local = collect_local(cx, managers, dry_run, true);
    if !dry_run {
        remove_network::collect_networks(cx, managers);
    }

    let invalid = cleanup::collect_invalid(cx, managers, dry_run)?;
    // Removing an invalid record can leave its claims without an owner.
    let orphans = claim_audit::collect_orphans(cx, dry_run)?;
    Ok(local?.into_iter().chain(orphans).chain(invalid).collect())
}

/// Removes this host's unused resources. The cost is independent of the cluster size. `is_requested` is set
/// if an operator has asked for it.
fn collect_local(cx: &Context, managers: &Managers, dry_run: bool, is_requested: bool) -> Result<Vec<Finding>, Error> {
    let stale = intents::stale_intents(cx)?;
    let mut done: Vec<Finding> = stale.iter().map(intents::interrupted_operation).collect();
    // Defer a rollback error, so that the remaining cleanup still runs.
    let mut outcome = if dry_run { Ok(()) } else { intents::roll_back_all(cx, managers, &stale) };

    if managers.probe.settle(cx, is_requested, dry_run) {
        let problem = "record of the host that this one was copied from, which no longer answers";
        done.push(Finding::new(FindingCode::UnusedResource, Subject::Host, &cx.this_host.name, problem));
    }
    done.extend(collect_parents(cx, dry_run)?);
    done.extend(managers.findings(|manager| manager.collect(cx, dry_run))?);
    done.extend(orphans::collect_orphaned_links(cx, dry_run)?);
    done.extend(handoff_link::sweep_handoff(cx, managers, dry_run, is_requested)?);
    done.extend(session::withdraw_offers(cx, cx.config.runtime_grace_period, dry_run));
    done.extend(pending_pools::sweep(cx, dry_run)?);
    if !dry_run {
        kept::expire(cx);
        outcome = outcome.and(obsolete::delete_all(cx)).and(crate::addresses::claims::flush(cx));
        dhcp_ipam::sweep_advances(cx, managers);
        managers.dhcp.release_ended(cx);
        evicted::sweep(cx)?;
        reloads::sweep(cx);
        remove_network::finish_removals(cx, managers);
    }

    let running: Vec<_> = cx.registry.lock().sandboxes.running().cloned().collect();
    if !dry_run {
        for sandbox in &running {
            run_sandboxes::check_sandbox(cx, managers, sandbox)?;
        }
    }

    let endpoints: Vec<Endpoint> = cx.registry.lock().endpoints.values().cloned().collect();
    for endpoint in endpoints {
        let Netns::Sandbox(at) = namespaces::netns_of(&endpoint.attachment) else { continue };
        match cx.kernel.sandbox_exists(&at) {
            Ok(true) => continue,
            Ok(false) => {}
            // A failed lookup (out of file descriptors, for example) does not prove that the namespace was deleted.
            // Keep this endpoint and continue.
            Err(error) => {
                let error = Error::kernel("look up the namespace of container", endpoint.display_name())(error);
                outcome = outcome.and(Err(error));
                continue;
            }
        }

        done.push(findings::endpoint_finding(
            FindingCode::UnusedResource,
            &endpoint,
            "network namespace no longer exists",
        ));
        if !dry_run {
            detach::lock_and_detach(cx, managers, &endpoint.id)?;
        }
    }

    outcome?;
    Ok(done)
}

/// Removes managed parent interfaces that no network uses. In a cluster, parents and networks are in different stores,
/// so an interruption between the two writes can orphan a parent.
pub(super) fn collect_parents(cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let mut done = Vec::new();
    // A dry run treats the parents that it has already reported as removed.
    let mut reported: Vec<LinkName> = Vec::new();
    if cx.registry.lock().sync.first_pending() {
        return Ok(done);
    }

    loop {
        let unneeded = {
            let registry = cx.registry.lock();
            if registry.quarantine.may_need_parents(&registry.networks) {
                return Ok(done);
            }
            let mut idle = registry.parents().values().filter(|parent| {
                !is_parent_needed(&registry, &parent.name, &reported) && !reported.contains(&parent.name)
            });
            idle.find_map(|parent| {
                let guard = cx.locks.try_take(Lock::Parent(parent.name.clone()))?;
                Some((parent.clone(), guard))
            })
        };
        let Some((link, _guard)) = unneeded else { return Ok(done) };
        if cx.registry.lock().networks.values().any(|n| n.parent.as_ref() == Some(&link.name)) {
            continue;
        }

        done.push(Finding::new(FindingCode::UnusedResource, Subject::Link, &link.name, "unused parent interface"));
        if dry_run {
            reported.push(link.name);
            continue;
        }
        dismantle::remove_parents(cx, std::slice::from_ref(&link))?;
    }
}

/// Returns whether a network, or a parent that is not in `removed`, depends on the interface `name`.
fn is_parent_needed(registry: &Registry, name: &LinkName, removed: &[LinkName]) -> bool {
    registry.networks.values().any(|network| network.parent.as_ref() == Some(name))
        || registry.parents().values().any(|upper| upper.lower() == Some(name) && !removed.contains(&upper.name))
}

/// Runs the periodic audit, which removes unused resources and repairs drift.
///
/// `round` counts the periodic audits, and selects the networks whose turn it is. `None` inspects all of them.
pub(super) fn audit(cx: &Context, managers: &Managers, round: Option<usize>) {
    let mut collected = collect_local(cx, managers, false, false);
    // Another host that sweeps at the same time must not keep a network for a hold that this host no longer needs.
    binding::publish_holds(cx);
    if cx.records.take_due_sweep() {
        remove_network::collect_networks(cx, managers);
        let swept = claim_audit::collect_orphans(cx, false);
        if swept.is_err() {
            cx.registry.lock().sweeps.request();
        }
        collected = swept.and(collected);
    }
    if let Err(error) = collected {
        tracing::warn!(%error, "periodic cleanup failed; will retry");
    }

    match round {
        Some(round) => repair::reconcile_selected(cx, managers, |registry| networks_due(registry, round)),
        None => repair::reconcile_all(cx, managers),
    }
}

/// Returns the networks to inspect in `round`. Kernel events report most drift at once, so the healthy networks that
/// are in use take turns, which bounds the cost of an idle host.
fn networks_due(registry: &Registry, round: usize) -> Vec<Network> {
    let (healthy, others): (Vec<_>, Vec<_>) =
        registry.ready_networks().partition(|network| is_used_and_healthy(registry, network));
    let turns = healthy.len().div_ceil(NETWORKS_PER_AUDIT).max(1);
    healthy.into_iter().skip(round % turns).step_by(turns).chain(others).cloned().collect()
}

fn is_used_and_healthy(registry: &Registry, network: &Network) -> bool {
    let endpoints = registry.endpoints.on(&network.id);
    !endpoints.is_empty()
        && registry.networks.problem(&network.id).is_none()
        && endpoints.iter().all(|endpoint| registry.endpoints.problem(&endpoint.id).is_none())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{NETWORKS_PER_AUDIT, networks_due};
    use crate::testing::test_host::TestHost;

    #[test]
    fn audits_take_turns_and_cover_every_network() {
        let host = TestHost::new();
        let count = NETWORKS_PER_AUDIT + 2;
        for n in 0..count {
            let name = format!("n{n}");
            let subnets = vec![format!("10.1.{n}.0/24")];
            let spec =
                model::NetworkSpec { name: name.clone(), driver: "overlay".into(), subnets, ..Default::default() };
            host.engine.create_network(&spec).unwrap();
            let network = host.engine.cx.registry.lock().network(&name).unwrap().clone();
            host.attach(&network, &name);
        }
        let rounds = [0, 1].map(|round| networks_due(&host.engine.cx.registry.lock(), round));
        assert!(rounds.iter().all(|due| due.len() <= NETWORKS_PER_AUDIT));
        assert_eq!(rounds.iter().flatten().map(|network| &network.id).collect::<BTreeSet<_>>().len(), count);
    }

    #[test]
    fn gc_dry_run_reports_all_stacked_unused_parents() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0.100.10")]);
        host.engine.cx.registry.lock().remove_network(&network);
        let reported = host.engine.gc(true).unwrap();
        assert_eq!(reported.iter().map(|f| &*f.name).collect::<Vec<_>>(), ["eth0.100.10", "eth0.100"]);
        assert_eq!(host.engine.gc(false).unwrap(), reported);
        assert!(host.engine.gc(true).unwrap().is_empty());
    }
}
