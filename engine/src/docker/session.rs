//! Ends the offers, and the unfinished endpoints and networks, that Docker will never come back for.
//!
//! A Docker process activates each plugin once, before its first call to it. Whatever is unfinished for that plugin at
//! that moment belongs to a process that has died. Running containers are left alone, because of `live-restore`.

use std::time::Duration;

use ledger::Input;
use model::view::Finding;
use model::{Container, DriverKind, EndpointId, FindingCode, Stage, Subject};

use crate::context::Context;
use crate::docker::{binding, handoff_link, runtime_names};
use crate::endpoints::detach;
use crate::managers::set::Managers;
use crate::registry::index::Key;
use crate::{Error, persist, system};

/// Handles the activation of the network driver `driver`, or of the IPAM driver if that is `None`.
pub(crate) fn start(cx: &Context, managers: &Managers, driver: Option<DriverKind>) {
    if driver.is_none() {
        cx.registry.lock().runtimes.awaited_releases.clear();
        withdraw_offers(cx, Duration::ZERO, false);
        managers.dhcp.end_advances(cx, |_, _| true);
    }

    for network in runtime_names::bound_networks(cx).into_iter().filter(|network| network.name.is_none()) {
        if binding::bound_network(cx, &network.id).is_ok_and(|bound| Some(bound.settings.driver.kind()) == driver) {
            cx.registry.lock().runtimes.inherited_without_name.insert(network.id);
        }
    }

    let ids: Vec<EndpointId> = cx.registry.lock().runtimes.handoffs.keys().cloned().collect();
    for id in ids {
        let Some((network, endpoint, handoff)) = persist::find_handoff(cx, &id) else { continue };
        let is_affected = driver.map_or(handoff.is_from_ipam, |driver| driver == network.settings.driver.kind());
        if is_affected
            && handoff.stage != Stage::Live
            && let Err(error) = remove_unless_running(cx, managers, &id)
        {
            tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to remove an abandoned endpoint");
        }
    }
}

/// Returns the IDs of the networks that an earlier Docker process may have died creating: nothing shows that Docker has
/// ever listed or used them. If it lacks one now, that network only keeps the next attempt from getting its pools.
pub(crate) fn unfinished_networks(cx: &Context) -> Vec<String> {
    let registry = cx.registry.lock();
    let runtimes = &registry.runtimes;
    if runtimes.inherited_without_name.is_empty() {
        return Vec::new();
    }

    let mut unfinished = Vec::new();
    for network in runtime_names::bound_networks_in(cx, &registry) {
        let has_endpoints = runtimes.handoffs.values().any(|handoff| handoff.network == network.id);
        let is_used = has_endpoints || network.has_previous_addresses;
        if runtimes.inherited_without_name.contains(&network.id) && network.name.is_none() && !is_used {
            unfinished.push(network.id);
        }
    }
    unfinished
}

fn remove_unless_running(cx: &Context, managers: &Managers, id: &EndpointId) -> Result<(), Error> {
    let _guard = cx.locks.endpoint(id);
    // Docker may have moved the link into the sandbox since the last check.
    if let Some((network, endpoint, handoff)) = persist::find_handoff(cx, id)
        && handoff.stage == Stage::Staged
    {
        handoff_link::reconcile_staged(cx, managers, &network, &endpoint, &handoff)?;
    }

    let Some((_, _, handoff)) = persist::find_handoff(cx, id) else { return Ok(()) };
    if handoff.stage == Stage::Live || handoff_link::may_be_in_unreadable_sandbox(cx, &handoff) {
        return Ok(());
    }
    detach::detach(cx, managers, id)
}

/// Deletes the endpoints that `container` still has on Docker's `network`, because a call or its response was lost.
///
/// Docker has one endpoint for each name on a network (`Network.CreateEndpoint` in moby), so a request for a new one
/// proves that it has forgotten the others. They would keep the container from its addresses.
pub(crate) fn delete_superseded(
    cx: &Context,
    managers: &Managers,
    network: &str,
    container: &Container,
) -> Result<(), Error> {
    let Some(name) = &container.name else { return Ok(()) };
    let registry = cx.registry.lock();
    let mut superseded = Vec::new();
    for endpoint in registry.endpoints.with(Key::Identity(name.clone())) {
        let Some(handoff) = registry.runtimes.handoffs.get(&endpoint.id) else { continue };
        // A running container may just have been renamed.
        let is_same_container = container.id.is_some() && container.id == endpoint.container.id;
        if handoff.network == network && handoff.is_named && (is_same_container || handoff.stage != Stage::Live) {
            superseded.push(endpoint.id.clone());
        }
    }
    drop(registry);

    for id in &superseded {
        detach::lock_and_detach(cx, managers, id)?;
    }
    Ok(())
}

/// Ends the offers that have had no endpoint for `age`. With `dry_run`, only reports them.
pub(crate) fn withdraw_offers(cx: &Context, age: Duration, dry_run: bool) -> Vec<Finding> {
    let mut registry = cx.registry.lock();
    let unused: Vec<String> = registry
        .ledger()
        .slots()
        .filter(|slot| slot.offer.is_some() && slot.user.is_none())
        .filter(|slot| system::uptime().saturating_sub(slot.since) >= age)
        .map(|slot| slot.place.key.clone())
        .collect();

    let mut findings = Vec::new();
    for key in unused {
        findings.push(Finding::new(
            FindingCode::UnusedResource,
            Subject::Claim,
            &key,
            "IP address was reserved but never used",
        ));
        if !dry_run {
            registry.update_ledger(Input::Withdraw(key));
        }
    }
    findings
}
