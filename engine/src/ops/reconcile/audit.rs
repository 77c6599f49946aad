//! Removes unused resources, for `trunkline gc` and the periodic audit.

use crate::Error;
use crate::context::Context;
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::docker::link::sweep_handoff;
use crate::ops::docker::pending_pools::sweep_pools;
use crate::ops::endpoint::detach::detach;
use crate::ops::endpoint::reservations::sweep_claims;
use crate::ops::integrity::cleanup::collect_invalid;
use crate::ops::network::teardown::remove_parents;
use crate::ops::orphans::collect_left_links;
use crate::ops::reconcile::claims::collect_orphans;
use crate::ops::reconcile::intents::{interrupted_operation, settle_all, stale_intents};
use crate::ops::reconcile::repair::reconcile_all;
use crate::ops::sandbox::check_sandbox;
use crate::place::place;
use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, FindingCode, LinkName, ProvisionedLink};

/// Takes away what nobody owns any more: endpoints of sandboxes that are gone, and what unfinished
/// operations left. Also repairs or removes invalid records. With `dry_run` only tells.
pub(crate) fn gc(cx: &Context, managers: &Managers, dry_run: bool) -> Result<Vec<Finding>, Error> {
    // First what is left of unfinished operations: claims go after their links.
    let own = collect_own(cx, managers, dry_run);
    let orphans = collect_orphans(cx, dry_run)?;
    let invalid = collect_invalid(cx, managers, dry_run)?;
    own.map(|own| own.into_iter().chain(orphans).chain(invalid).collect())
}

/// The same as far as it is this host's own: what it costs does not grow with the cluster.
fn collect_own(cx: &Context, managers: &Managers, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let stale = stale_intents(cx)?;
    let mut done: Vec<Finding> = stale.iter().map(interrupted_operation).collect();
    // One that can't be settled yet must not keep the others.
    let mut settled = if dry_run { Ok(()) } else { settle_all(cx, managers, &stale) };
    done.extend(collect_parents(cx, dry_run)?);
    done.extend(managers.findings(|manager| manager.collect(cx, dry_run))?);
    done.extend(collect_left_links(cx, dry_run)?);
    done.extend(sweep_handoff(cx, managers, dry_run)?);
    done.extend(sweep_claims(cx, dry_run)?);
    done.extend(sweep_pools(cx, dry_run)?);
    let running: Vec<_> = cx.registry.lock().sandboxes.running().cloned().collect();
    if !dry_run {
        running.iter().try_for_each(|sandbox| check_sandbox(cx, managers, sandbox))?;
    }
    let endpoints: Vec<Endpoint> = cx.registry.lock().endpoints.values().cloned().collect();
    for endpoint in endpoints {
        let Netns::Sandbox(at) = place(&endpoint.attachment) else { continue };
        match cx.kernel.sandbox_exists(&at) {
            Ok(true) => continue,
            Ok(false) => {}
            // What can't be told, for want of descriptors perhaps, is no end, and keeps none of the others.
            Err(error) => {
                let error = Error::kernel("look up the sandbox of endpoint", &endpoint.name)(error);
                settled = settled.and(Err(error));
                continue;
            }
        }
        done.push(Finding::new(
            FindingCode::OrphanedEndpoint,
            "endpoint",
            &endpoint.name,
            "network namespace no longer exists",
        ));
        if !dry_run {
            let _guard = cx.locks.endpoint(&endpoint.id);
            detach(cx, managers, &endpoint.id)?;
        }
    }
    settled.map(|()| done)
}

/// Provisioned parents that no network stands on: where the store is shared they are recorded apart from it, and
/// what comes between leaves one.
pub(super) fn collect_parents(cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let mut done = Vec::new();
    // What a dry run has told of, and takes for removed.
    let mut told: Vec<LinkName> = Vec::new();
    if cx.registry.lock().sync.first_pending() {
        return Ok(done);
    }
    loop {
        let unneeded = {
            let registry = cx.registry.lock();
            if registry.quarantine.may_need_parents(&registry.networks) {
                return Ok(done);
            }
            let needed = |name: &LinkName| {
                let stands = |upper: &ProvisionedLink| upper.lower() == Some(name) && !told.contains(&upper.name);
                registry.networks.values().any(|n| n.parent.as_ref() == Some(name))
                    || registry.parents().values().any(stands)
            };
            let mut idle = registry.parents().values().filter(|p| !needed(&p.name) && !told.contains(&p.name));
            idle.find_map(|p| Some((p.clone(), cx.locks.try_take(Lock::Parent(p.name.clone()))?)))
        };
        let Some((link, _guard)) = unneeded else { return Ok(done) };
        if cx.registry.lock().networks.values().any(|n| n.parent.as_ref() == Some(&link.name)) {
            continue;
        }
        done.push(Finding::new(FindingCode::UnusedParent, "link", &link.name, "unused parent interface"));
        if dry_run {
            told.push(link.name);
            continue;
        }
        remove_parents(cx, std::slice::from_ref(&link))?;
    }
}

/// What the watch does now and then: settle, collect, mend.
pub(super) fn audit(cx: &Context, managers: &Managers) {
    let mut collected = collect_own(cx, managers, false);
    if cx.records.is_cleanup_leader() {
        collected = collect_orphans(cx, false).and(collected);
    }
    if let Err(error) = collected {
        tracing::warn!(%error, "periodic cleanup failed; will retry");
    }
    if let Err(error) = cx.records.publish_holds() {
        tracing::warn!(%error, "failed to record which networks this host's container runtimes use; will retry");
    }

    reconcile_all(cx, managers);
}

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;

    #[test]
    fn a_dry_run_tells_of_all_parents_that_would_go() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0.100.10")]);
        host.engine.cx.registry.lock().forget_network(&network);
        let told = host.engine.gc(true).unwrap();
        assert_eq!(told.iter().map(|f| &*f.name).collect::<Vec<_>>(), ["eth0.100.10", "eth0.100"]);
        assert_eq!(host.engine.gc(false).unwrap(), told);
        assert!(host.engine.gc(true).unwrap().is_empty());
    }
}
