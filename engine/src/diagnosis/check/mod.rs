//! Reports the differences between the records and the kernel, for `trunkline check`.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::time::Instant;

use model::view::Finding;
use model::{FindingCode, Network, Runtime, Subject};
use plan::LinkInfo;

use crate::cluster::hosts::duplicates;
use crate::context::{Context, this_host};
use crate::diagnosis::{check_host, settled};
use crate::docker::{binding, gateway_bridge, handoff_link, naming, swaps};
use crate::endpoints::failed_starts::FailedStarts;
use crate::endpoints::{evicted, orphans, reloads};
use crate::integrity::scan;
use crate::interfaces::drift;
use crate::interfaces::replacement::Replacements;
use crate::managers::board::test_names;
use crate::managers::set::Managers;
use crate::managers::{dns, port_filter, ports, route_export};
use crate::networks::update::rollout;
use crate::networks::{bridge_vlan, mistakes, uplink};
use crate::nftables::Owner;
use crate::reconcile::claim_audit::ClaimSource;
use crate::reconcile::{claim_audit, intents, repair};
use crate::views::hosts;
use crate::{Error, findings, persist};

/// Compares this host's records with its kernel, without reading the shared store.
pub(crate) fn audit_host(cx: &Context, managers: &Managers) -> Result<Vec<Finding>, Error> {
    settled::findings(cx, || host_findings(cx, managers))
}

/// Looks for invalid, missing and orphaned records in the whole store.
pub(crate) fn audit_records(cx: &Context, managers: &Managers) -> Result<Vec<Finding>, Error> {
    let found = settled::findings(cx, || record_findings(cx, managers));
    let Err(Error::Store { source, .. }) = &found else { return found };
    cx.records.report_failure(source);
    // If the store just became unreachable, run again for what can be found without it.
    if cx.records.outage().is_some() { settled::findings(cx, || record_findings(cx, managers)) } else { found }
}

/// Reports risks that do not affect traffic yet. Their codes are [warnings](FindingCode::is_warning).
pub(crate) fn warnings(cx: &Context, managers: &Managers) -> Vec<Finding> {
    let others = swaps::check(cx).into_iter().chain(managers.policy.warnings(cx));
    let others = others.chain(managers.dns.stale_docker_addresses(cx));

    let mut found = Vec::new();
    for network in &repair::ready_networks(cx) {
        found.extend(mistakes::network_warnings(cx, network));
        found.extend(route_export::check_withdrawn(cx, network));
        // The host's audit reports a kernel that cannot be read.
        let lacks = uplink::findings(cx, network).unwrap_or_default();
        found.extend(lacks.into_iter().filter(|finding| finding.code.is_warning()));
    }
    found.extend(gateway_bridge::warnings(cx));
    found.extend(others);
    found.extend(managers.dns.mdns_conflicts(cx));
    found.extend(cx.repairs.findings(Instant::now()));
    found.extend(ports::warnings(cx));
    found.extend(port_filter::warning(cx));
    found.extend(managers.host_access.warnings(cx));
    found.extend(managers.wireguard.warning(cx));
    found
}

fn record_findings(cx: &Context, managers: &Managers) -> Result<Vec<Finding>, Error> {
    let mut found = Vec::new();
    found.extend(check_host::check_space(cx));
    if cx.records.outage().is_none() {
        found.extend(claim_audit::check_claims(cx, managers, ClaimSource::Store)?);
    }
    found.extend(scan::invalid_record_findings(cx)?);
    found.extend(claim_audit::check_orphans(cx)?);
    found.extend(dns::findings::check_names(cx));
    Ok(found)
}

fn host_findings(cx: &Context, managers: &Managers) -> Result<Vec<Finding>, Error> {
    let networks = repair::ready_networks(cx);
    let mut found = parent_findings(cx, &networks)?;
    for network in &networks {
        found.extend(network_findings(cx, managers, network)?);
    }

    found.extend(rollout::check_updates(cx));
    found.extend(evicted::check(cx)?);
    found.extend(reloads::check(cx));
    found.extend(cx.restarts.findings(Instant::now()));
    for runtime in [Runtime::Docker, Runtime::Podman] {
        found.extend(FailedStarts::new(cx.intents.path(), runtime).findings());
    }
    found.extend(cx.registry.lock().runtimes.findings.iter().cloned());
    found.extend(binding::check_plugin(cx));
    found.extend(naming::check_conflicts(cx));

    if let Some(failure) = cx.gossip.get().and_then(|gossip| gossip.failure()) {
        found.push(Finding::new(FindingCode::GossipUnavailable, Subject::Host, &cx.this_host.name, failure));
    }
    if let Err(error) = this_host::require_membership(&cx.config) {
        found.push(Finding::new(FindingCode::HostRemoved, Subject::Host, &cx.this_host.name, error));
    }
    found.extend(hosts::check_hosts(cx));
    found.extend(check_host::check_writable(cx));
    found.extend(check_host::check_late_hosts(cx));
    found.extend(duplicates::duplicate_findings(&cx.registry.lock(), None));

    found.extend(table_findings(cx, &Owner::Host, Subject::Host, cx.this_host.name.as_str()));
    found.extend(managers.findings(|manager| manager.check(cx))?);
    found.extend(claim_audit::check_claims(cx, managers, ClaimSource::Watch)?);
    found.extend(check_host::check_refusal(cx, &found));
    found.extend(managers.dns.check_server(cx));
    found.extend(unknown_links(cx)?);
    found.extend(orphans::check_unknown_links(cx));
    found.extend(orphans::check_orphaned_links(cx)?);
    found.extend(intents::stale_intents(cx)?.iter().map(intents::interrupted_operation).map(findings::with_gc_hint));

    // A host without peers or upstream servers does not need its underlay.
    let cause = FindingCode::UnderlayDown;
    if found.iter().any(|finding| finding.code.is_caused_by(cause)) || managers.board.has_symptom_of(cause) {
        found.extend(check_host::disconnected(cx));
    }
    Ok(found)
}

/// Reports the problems of the interfaces that `networks` depend on.
fn parent_findings(cx: &Context, networks: &[Network]) -> Result<Vec<Finding>, Error> {
    let mut found = Vec::new();
    let replacements = LazyCell::new(|| Replacements::read(cx).ok());
    for network in networks {
        let problem = match repair::dependency_problem(cx, network) {
            Some(problem) => Some(problem),
            None => bridge_vlan::problem(cx, network)?,
        };
        let Some(mut problem) = problem else { continue };
        if let Some(parent) = &network.parent
            && problem.code.is_unusable_parent()
            && let Some(replacements) = &*replacements
        {
            problem = replacements.extend(cx, parent, problem);
        }

        let finding = match &network.parent {
            Some(parent) if problem.code != FindingCode::NetworkUnsupported => {
                problem.into_finding(Subject::Parent, parent)
            }
            _ => problem.into_finding(Subject::Network, &network.name),
        };
        // Several networks can have the same parent.
        if !found.contains(&finding) {
            found.push(finding);
        }
    }

    for (_, drift) in drift::host_drift(cx, repair::parent_plans(cx))? {
        if let Some(name) = drift.plan.link.name.exact() {
            found.push(findings::host_drift_problem(&drift.ops).into_finding(Subject::Parent, name));
        }
    }
    Ok(found)
}

/// Reports the problems of a network and its local endpoints.
fn network_findings(cx: &Context, managers: &Managers, network: &Network) -> Result<Vec<Finding>, Error> {
    let mut found = Vec::new();
    let endpoints = cx.registry.lock().ready_endpoints(&network.id);
    if !endpoints.is_empty()
        && let Some(problem) = mistakes::overlay_on_lan(cx, &network.settings, &network.subnets)?
    {
        found.push(problem.into_finding(Subject::Network, &network.name));
    }
    found.extend(uplink::findings(cx, network)?.into_iter().filter(|finding| finding.code.is_fault()));
    found.extend(managers.findings(|manager| manager.check_network(cx, network, &endpoints))?);
    found.extend(table_findings(cx, &Owner::Overlay(network.id.clone()), Subject::Overlay, network.name.as_str()));

    for endpoint in endpoints {
        let owner = Owner::Endpoint(endpoint.id.clone());
        found.extend(table_findings(cx, &owner, Subject::Endpoint, &endpoint.display_name()));
        if let Some(stage) = persist::handoff_stage(cx, &endpoint.id) {
            found.extend(handoff_link::check_handoff(cx, network, &endpoint, stage));
            continue;
        }

        match repair::endpoint_drift(cx, managers, network, &endpoint, plan::delta) {
            Ok(None) => {}
            // Another plugin may have moved the routes to a table of its own, so only a lookup can tell.
            Ok(Some(drift)) if drift.ops.iter().all(|op| matches!(op, plan::Op::AddRoute(_))) => {
                managers.board.suspect(test_names::ROUTES, endpoint.id.as_str());
            }
            Ok(Some(drift)) => {
                let problem = findings::container_drift_problem(network, &endpoint, &drift.ops);
                found.push(problem.into_finding(Subject::Endpoint, endpoint.display_name()));
            }
            Err(error) => found.push(findings::endpoint_finding(FindingCode::InspectionFailed, &endpoint, error)),
        }
    }
    Ok(found)
}

fn table_findings(cx: &Context, owner: &Owner, object: Subject, name: &str) -> Vec<Finding> {
    cx.nftables.check(owner).into_iter().map(|problem| problem.into_finding(object, name)).collect()
}

/// Reports host interfaces that have a Trunkline alias but no record. They are never removed automatically, because an
/// alias can be forged.
fn unknown_links(cx: &Context) -> Result<Vec<Finding>, Error> {
    let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
    let registry = cx.registry.lock();
    let mut tags: BTreeSet<u32> = registry.parents().values().map(|p| p.group).collect();
    tags.extend(registry.networks.values().map(|n| plan::host_access_tag(&n.id).0));
    tags.extend([plan::overlay::GATEWAY_TAG.0, plan::exposed::TAG.0]);
    tags.extend(registry.endpoints.values().map(|e| plan::overlay::egress_tag(e).0));
    // Include interfaces that are waiting for a container runtime to move them.
    tags.extend(registry.runtimes.handoffs.keys().map(|id| plan::LinkTag::of(id.as_str()).0));
    tags.extend(registry.orphans.links().iter().map(|link| link.tag.0));

    Ok(links
        .iter()
        .filter(|link| link.alias.as_deref().is_some_and(|alias| alias.starts_with("trunkline ")))
        .filter(|link| !orphans::is_parked(link) && !tags.contains(&link.group))
        .map(unknown_link_finding)
        .collect())
}

fn unknown_link_finding(link: &LinkInfo) -> Finding {
    let problem = format!(
        "interface is labeled as managed by Trunkline but is not in the store; hint: if it is unused, \
         run `ip link del {}`",
        link.name
    );
    Finding::new(FindingCode::UnknownHostInterface, Subject::Link, &link.name, problem)
}

#[cfg(test)]
mod tests;
