//! Explains why a runtime's container is not on the LAN under the expected name, and how it gets there.

use expose::view::{ExposeRequest, ExposeState};
use model::view::{EndpointView, Finding, NetworkView};
use model::{FindingCode, Subject};

use super::missing::not_announced;
use crate::context::RequestContext;
use crate::inventory::Found;
use crate::lookup::known::of_finding;
use crate::lookup::{containers, lan};
use crate::observer::Selector;
use crate::report::{Cause, Step, StepKind};

/// Finds the container that a user most likely expects at `name`, which is `label` in `.local`.
pub(super) fn expected_at(cx: &RequestContext<'_>, name: &str, label: &str) -> Option<Found> {
    let services = cx.observer.exposed().map(|report| report.services).unwrap_or_default();
    let service = services.into_iter().find(|service| service.name.as_deref() == Some(name));
    let selector = match service.and_then(|service| Some((service.runtime?, service.container))) {
        Some((runtime, container)) => Selector::Id(runtime, container),
        None => Selector::Label(label.to_owned()),
    };
    let matches = containers::on_host(cx, &cx.inventory.this, selector);
    matches.into_iter().min_by_key(|found| (!found.container.has_name(label), !is_service(cx, found)))
}

/// Reports a running service that has lost one of `names`, which end in `.local`.
pub(crate) fn lost_url(cx: &RequestContext<'_>, names: &[String]) -> Option<Step> {
    let lost = cx.observer.exposed()?.lost.into_iter().find(|lost| names.contains(&lost.name))?;
    let step = Step::failed(StepKind::Address, Cause::NotExposed, cx.place(&cx.this_host()), lost.problem);
    Some(step.with_fix(format!("To restore it, {}", lost.fix)))
}

/// Returns whether a container is meant to be reached, unlike the database of its project.
fn is_service(cx: &RequestContext<'_>, found: &Found) -> bool {
    !found.container.published.is_empty() || lan_of(cx, found).is_some()
}

/// Returns the LAN to which the runtime has connected a container.
fn lan_of<'a>(cx: &RequestContext<'a>, found: &Found) -> Option<&'a NetworkView> {
    lan::networks(cx).find(|network| found.container.networks.contains(&network.name))
}

/// Explains why a container that the runtime knows by a similar name does not have `name`.
pub(super) fn of_container(cx: &RequestContext<'_>, name: &str, found: &Found, findings: &[Finding]) -> Step {
    let container = &found.container.name;
    let network = lan_of(cx, found).map(|network| &network.name);
    let pruned = findings.iter().find(|it| it.code == FindingCode::DockerNetworkMissing && Some(&it.name) == network);
    if let Some(step) = found.obstacle(cx) {
        return match pruned {
            Some(finding) => {
                let summary = format!("{container} needs network {}", finding.name);
                of_finding(cx, Cause::ContainerStopped, &summary, finding)
            }
            None => step,
        };
    }

    if endpoint_of(cx, found).is_some() {
        return not_announced(format!("{container} is on the LAN, but not as {name}")).with_fix(way_to(cx, found));
    }

    let summary = format!("{container} is running, but has no address on the LAN");
    let is_own = |finding: &&Finding| finding.object == Subject::Endpoint && finding.name == *container;
    if let Some(finding) = findings.iter().filter(|finding| !finding.code.is_warning()).find(is_own).or(pruned) {
        return of_finding(cx, Cause::NotExposed, &summary, finding);
    }

    let mut step = Step::failed(StepKind::Address, Cause::NotExposed, found.place(cx), summary);
    for network in lan::networks(cx).map(|network| &network.name) {
        let private = format!("{}_{network}", found.container.project.as_deref().unwrap_or_default());
        if found.container.networks.contains(&private) {
            step = step.note(format!("It is on {private}, a bridge that Compose has created in place of {network}"));
            return step.with_fix(format!(
                "Add \"external: true\" to the network {network} in its Compose file. Then, in that folder, run \
                 `{} compose up -d`",
                found.container.runtime
            ));
        }
    }
    step.with_fix(way_to(cx, found))
}

fn endpoint_of<'a>(cx: &RequestContext<'a>, found: &Found) -> Option<&'a EndpointView> {
    let own = lan::endpoints(cx).find(|it| it.host == found.host && it.name == found.container.name);
    let mut shared = found.end(cx).endpoints.into_iter();
    own.or_else(|| shared.find(|endpoint| !cx.inventory.is_overlay(&endpoint.network_id)))
}

/// Returns the advice on how to reach a running container from the LAN.
pub(crate) fn way_to(cx: &RequestContext<'_>, found: &Found) -> String {
    let name = &found.container.name;
    if let Some(url) = endpoint_of(cx, found).and_then(lan::url_of) {
        return format!("Open {url} instead");
    }

    if lan_of(cx, found).is_some() { found.run(cx, "restart") } else { expose(cx, name) }
}

/// Returns the advice to expose the container `name`, or what keeps that command from working.
fn expose(cx: &RequestContext<'_>, name: &str) -> String {
    let services = cx.observer.exposed().map(|report| report.services).unwrap_or_default();
    if services.iter().any(|service| service.container == name && service.state == ExposeState::Pending) {
        return "It is being exposed, and waits for an address. If that persists, check the DHCP server".into();
    }

    let report = match cx.observer.try_expose(ExposeRequest { targets: vec![name.into()], ..Default::default() }) {
        Ok(report) => report,
        Err(reason) => {
            let (reason, hint) = model::split_hint(&reason);
            if let Some(hint) = hint {
                return format!("Trunkline {reason}. To expose it anyway, {hint}");
            }
            return format!(
                "Trunkline {reason}. Connect it to a network on the LAN, or change its ports or labels and \
                 run `trunkline expose {name}`"
            );
        }
    };

    let commands = match lan::networks(cx).max_by_key(|it| (it.name == report.network, it.settings.mdns)) {
        Some(network) if network.name == report.network => format!("`trunkline expose {name}`"),
        Some(network) if network.settings.mdns => format!("`trunkline expose --network {} {name}`", network.name),
        _ => format!("`trunkline setup --name {}`, and then `trunkline expose {name}`", report.network),
    };
    match report.services.iter().find_map(|service| service.url.as_ref()) {
        Some(url) => format!("To give it the URL {url}, run {commands}"),
        None => format!("Run {commands}"),
    }
}
