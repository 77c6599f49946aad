//! Finds out why nothing on the LAN answers for a `.local` name or for an address.

use std::net::IpAddr;

use model::mdns::SUFFIX;
use model::view::{EndpointView, Finding, KeptAddress, NetworkView};
use model::{FindingCode, Installation, Runtime, setup};

use super::Announcement;
use super::exposing::{expected_at, lost_url, of_container};
use crate::context::RequestContext;
use crate::lookup::known::of_finding;
use crate::lookup::{containers, lan};
use crate::observer::Selector;
use crate::{Cause, Place, Status, Step, StepKind, Url, diagnose};

pub(crate) const LIST_URLS: &str = "To list the services and their URLs, run `trunkline status`";

/// Explains a name without an answer. `was_queried` is whether a query could be sent.
pub(super) fn explain(cx: &RequestContext<'_>, label: &str, was_queried: bool) -> Announcement {
    let name = format!("{label}{SUFFIX}");
    let this = &cx.inventory.this;
    let findings = cx.observer.findings();

    let wanting = lan::endpoints(cx).filter(|endpoint| super::asks_for(endpoint, label));
    if let Some(endpoint) = wanting.max_by_key(|endpoint| (lan::holds(endpoint, label), endpoint.host == *this))
        && let Some(network) = cx.inventory.network(&endpoint.network_id)
    {
        if let Some(step) = known_obstacle(cx, &name, network, endpoint, &findings) {
            return Announcement::Broken(step);
        }
        if was_queried || !lan::holds(endpoint, label) {
            return Announcement::Broken(unanswered(cx, label, endpoint));
        }
        let summary = format!("{} holds {name}, but no query for it could be sent", endpoint.name);
        let step = Step::ok(StepKind::Dns, Place::default(), summary).with_status(Status::Unknown);
        return Announcement::Found(endpoint.ips().collect(), step);
    }

    let symptom = format!("Nothing on the LAN answers for {name}");
    if let Some(step) = lost_url(cx, std::slice::from_ref(&name)) {
        return Announcement::Broken(step.note(symptom));
    }
    if let Some(finding) = findings.iter().find(|finding| has_lost_network(finding, label)) {
        let summary = format!("{} has no address on the LAN", finding.name);
        return Announcement::Broken(of_finding(cx, Cause::ContainerDisconnected, &summary, finding).note(symptom));
    }
    if let Some(found) = &expected_at(cx, &name, label) {
        return Announcement::Broken(of_container(cx, &name, found, &findings).note(symptom));
    }
    if let Some(kept) = kept(cx).find(|kept| kept.name.as_ref().is_some_and(|name| has_part(name, label))) {
        return Announcement::Broken(removed(cx, kept).note(symptom));
    }
    Announcement::Unknown(unknown(cx, label, symptom))
}

pub(super) fn not_announced(summary: String) -> Step {
    Step::failed(StepKind::Dns, Cause::NameNotAnnounced, Place::default(), summary)
}

/// Reports a setting or a finding that keeps the DNS server from announcing `endpoint`.
fn known_obstacle(
    cx: &RequestContext<'_>,
    name: &str,
    network: &NetworkView,
    endpoint: &EndpointView,
    findings: &[Finding],
) -> Option<Step> {
    let summary = format!("{name} is not announced");
    if network.internal {
        let step = not_announced(format!("{summary}, because network {} is internal", network.name));
        return Some(step.with_fix(format!("Connect {} to a network that is not internal", endpoint.name)));
    }
    if !network.settings.mdns {
        let step = not_announced(format!("{summary}, because network {} has multicast DNS turned off", network.name));
        return Some(step.with_fix(cx.set_option(&network.name, "mdns", "true")));
    }
    if endpoint.host != cx.inventory.this {
        return diagnose::failed_host(cx, &cx.inventory.pinned_container(endpoint));
    }

    for finding in findings {
        let is_related = [&network.name, &network.parent, &endpoint.name].contains(&&finding.name);
        let cause = match finding.code {
            FindingCode::ParentMissing | FindingCode::InterfaceMissing if is_related => Cause::InterfaceMissing,
            FindingCode::ParentDown if is_related => Cause::InterfaceDown,
            FindingCode::ParentNoCarrier if is_related => Cause::NoCarrier,
            FindingCode::DnsNotRunning => Cause::DnsServerFailed,
            _ => continue,
        };
        return Some(of_finding(cx, cause, &summary, finding));
    }
    None
}

/// Reports that the DNS server is silent about a name of a running container.
fn unanswered(cx: &RequestContext<'_>, label: &str, endpoint: &EndpointView) -> Step {
    let container = &endpoint.name;
    let host = cx.inventory.host_name(&endpoint.host);
    if endpoint.host != cx.inventory.this {
        let step = not_announced(format!("Nothing on this host's LAN answers for {label}{SUFFIX}"));
        return step.note(format!("{container} runs on {host}")).with_fix(format!("Repeat the command on {host}"));
    }
    if is_host_name(cx, label) || (!endpoint.mdns_names.is_empty() && !lan::holds(endpoint, label)) {
        let step = not_announced(format!("{container} does not hold the name {label}{SUFFIX}"));
        let step = step.note("The names of the host, of devices and of earlier services take precedence");
        return step.with_fix(other_name(endpoint));
    }
    // A container in a crash loop does not run long enough to get its name.
    if let Some(found) = containers::details(cx, &cx.inventory.pinned_container(endpoint))
        && let Some(step) = found.stopped(cx)
    {
        return step;
    }

    let site = cx.this_host();
    let summary =
        format!("Trunkline's DNS server does not answer for {label}{SUFFIX}, although {container} is running");
    let restart = cx.observer.installation().restart_command("trunkline-dns");
    Step::failed(StepKind::Dns, Cause::DnsServerFailed, cx.place(&site), summary)
        .with_fix(cx.run_in(&site, "", &restart))
}

fn is_host_name(cx: &RequestContext<'_>, label: &str) -> bool {
    let host = cx.inventory.host_name(&cx.inventory.this);
    host.split('.').next().is_some_and(|first| first.eq_ignore_ascii_case(label))
}

/// Returns the fix for a container whose name belongs to something else.
pub(super) fn other_name(endpoint: &EndpointView) -> String {
    let name = &endpoint.name;
    let rename = if endpoint.exposed.is_some() {
        "another name with the --name flag of expose"
    } else if endpoint.takes_url_labels() {
        "another name with the label trunkline.name"
    } else {
        "another name with a network alias"
    };
    match lan::url_of(endpoint) {
        Some(url) => format!("Open {url} to reach {name}, or give it {rename}"),
        None => format!("Give {name} {rename}"),
    }
}

/// Returns the addresses of the containers that have left a LAN.
fn kept<'a>(cx: &RequestContext<'a>) -> impl Iterator<Item = &'a KeptAddress> + use<'a> {
    let all = lan::networks(cx).flat_map(|it| it.kept_addresses.iter().chain(&it.remembered_addresses));
    all.filter(|kept| kept.host.is_none())
}

/// Returns whether `label` is a container's name, or the project or service in a name such as `media-jellyfin-1`.
fn has_part(container: &str, label: &str) -> bool {
    format!("-{container}-").contains(&format!("-{label}-"))
}

/// Returns whether `finding` says that the container that is expected at `label` runs without its network.
fn has_lost_network(finding: &Finding, label: &str) -> bool {
    // The name of a rootless container starts with that of its user.
    let container = finding.name.rsplit('/').next().unwrap_or_default();
    finding.code == FindingCode::ContainerNetworkLost && has_part(container, label)
}

/// Reports a container that had an address on the LAN, and has stopped or been removed.
fn removed(cx: &RequestContext<'_>, kept: &KeptAddress) -> Step {
    let name = kept.name.as_deref().unwrap_or_default();
    let existing = containers::on_host(cx, &cx.inventory.this, Selector::Name(name.to_owned()));
    if let Some(found) = existing.first() {
        return of_container(cx, "before", found, &cx.observer.findings());
    }

    let place = cx.place(&cx.this_host());
    let step = Step::failed(StepKind::Process, Cause::ContainerStopped, place, format!("{name} is no longer running"));
    if kept.runtime == Some(Runtime::Podman) {
        return step.with_fix("Start its container, pod or systemd unit again");
    }
    if let Some(fix) = start_docker(cx) {
        return step.note("Docker is not running").with_fix(fix);
    }
    let codes = [FindingCode::DockerNetworkMissing, FindingCode::DockerNetworkPruned];
    if let Some(pruned) = cx.observer.findings().iter().find(|finding| codes.contains(&finding.code)) {
        let network = &pruned.name;
        return step.with_fix(format!(
            "Restore Docker's network {network}, and then start the container again. Run `trunkline setup --name \
             {network}`"
        ));
    }
    step.with_fix("Start it again. In the folder of a Compose project, run `docker compose up -d`")
}

/// Returns the advice to start Docker, if `trunkline setup` has found it on this host and it is not running.
fn start_docker(cx: &RequestContext<'_>) -> Option<String> {
    let mut hosts = lan::networks(cx).filter_map(|network| network.labels.get(setup::DOCKER_HOST_LABEL));
    if !hosts.any(|host| host == cx.inventory.this.as_str()) || !cx.observer.is_docker_stopped() {
        return None;
    }
    Some(match cx.observer.installation() {
        Installation::Systemd => cx.run_in(&cx.this_host(), "", "systemctl start docker"),
        _ => "Start Docker".into(),
    })
}

/// Reports the container that last had `address`.
pub(crate) fn former_owner(cx: &RequestContext<'_>, address: IpAddr) -> Option<Step> {
    let kept = kept(cx).find(|kept| kept.address == address).filter(|kept| kept.name.is_some())?;
    Some(removed(cx, kept))
}

/// Reports a name that no container has.
fn unknown(cx: &RequestContext<'_>, label: &str, symptom: String) -> Step {
    let step = Step::failed(StepKind::Dns, Cause::DnsNameNotFound, Place::default(), symptom);
    if lan::networks(cx).next().is_none() {
        let step = not_announced(format!("This host has no network on a LAN on which to find {label}{SUFFIX}"));
        return step.with_fix("Run `trunkline setup`");
    }
    if is_host_name(cx, label) {
        let step = step.note("That is the name of this host, and Trunkline announces only containers");
        return step.with_fix("Use the host's address, or install Avahi on it");
    }

    let held = lan::endpoints(cx).flat_map(|endpoint| &endpoint.mdns_names);
    let Some(nearest) = model::option::nearest(label, held.filter_map(|name| name.strip_suffix(SUFFIX))) else {
        return match start_docker(cx) {
            Some(fix) => step.note("A container may have that name, but Docker is not running").with_fix(fix),
            None if cx.unknown_runtime().is_some() => step.with_fix(LIST_URLS),
            None => step.note("No container on this host has that name").with_fix(LIST_URLS),
        };
    };
    let host = format!("{nearest}{SUFFIX}");
    match &cx.url {
        Some(url) => step.with_fix(format!("Open {} instead", Url { host, ..url.clone() })),
        None => step.with_fix(format!("Use {host} instead")),
    }
}
