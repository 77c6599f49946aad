//! Asks the runtimes about the services that no probe can test, because they do not run or have lost their network.

use engine::Outcome;
use model::mdns::SUFFIX;
use model::view::{EndpointView, Finding};
use model::web::{NAME_LABEL, PORT_LABEL, SCHEME_LABEL, UrlSettings};
use model::{FindingCode, Subject};
use topology::ServiceState;

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::runtimes::docker::survey::{Listed, StartError};

/// The label with the services that a container needs, such as `vpn:service_started:true,db:service_healthy:false`.
const DEPENDS_ON: &str = "com.docker.compose.depends_on";

const KEEPS_EXITING: &str = "the container keeps exiting";

pub(crate) const NAME: &str = "containers";
pub(super) const TEST: Test = Test { retry: every(10), ..Test::audit(NAME, Scope::Check, run) };

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    let names: Vec<&str> = cx.networks().iter().map(|network| network.name.as_str()).collect();
    if names.is_empty() {
        return Outcome::NotApplicable;
    }
    let all = match cx.listing() {
        Ok(all) => all,
        Err(silence) => return Outcome::Unknown(silence.problem()),
    };
    let has_podman = true;
    cx.app.record_states(all, has_podman);

    let bound = cx.app.engine.bound_networks();
    let chosen = cx.app.exposer.as_ref().map(|exposer| exposer.chosen_containers()).unwrap_or_default();
    let is_managed = |listed: &Listed| {
        listed.is_on(&bound, &names) || chosen.contains(listed.id()) || endpoint_of(cx, listed).is_some()
    };
    let mut found = Vec::new();
    for container in all {
        let owner = container.network_owner().and_then(|reference| find(all, reference));
        let successor = owner.or_else(|| replacement(all, container));
        let is_orphan = container.network_owner().is_some() && successor.is_none() && container.is_running();
        if !is_managed(container) && !successor.is_some_and(is_managed) && !is_orphan {
            continue;
        }

        if !container.is_running() {
            found.extend(not_running(cx, container));
        } else if let Some(message) = stranding(container, owner) {
            // The subject is the endpoint that has the URL, which hides the finding about its closed port.
            let (object, name) = match endpoint_of(cx, container).or_else(|| endpoint_of(cx, successor?)) {
                Some(endpoint) => (Subject::Endpoint, endpoint.name.as_str()),
                None => (Subject::Container, container.name()),
            };
            found.push(Finding::new(FindingCode::SidecarStranded, object, name, message));
        } else if container.is_restarting() {
            found.push(not_ready(container, KEEPS_EXITING));
        } else if container.is_unhealthy() {
            found.push(not_ready(container, "the container's health check fails"));
        } else if let Some(owner) = owner.filter(|_| !chosen.contains(container.id())) {
            found.extend(misplaced_label(cx, container, owner));
        }
    }
    Outcome::Audited(found)
}

fn find<'a>(all: &'a [Listed], reference: &str) -> Option<&'a Listed> {
    let named = all.iter().find(|other| other.name() == reference);
    named.or_else(|| all.iter().find(|other| other.id().starts_with(reference)))
}

/// Returns the container that Compose has created in place of the one whose network `sidecar` shared.
fn replacement<'a>(all: &'a [Listed], sidecar: &Listed) -> Option<&'a Listed> {
    sidecar.network_owner()?;
    let needed = sidecar.label(DEPENDS_ON)?.split(',').filter_map(|entry| entry.split(':').next());
    all.iter().find(|other| {
        let Some((project, service)) = other.compose().served() else { return false };
        Some(project) == sidecar.compose().project
            && other.network_owner().is_none()
            && needed.clone().any(|name| name == service)
    })
}

fn endpoint_of<'a>(cx: &'a RunContext<'_>, container: &Listed) -> Option<&'a EndpointView> {
    cx.local_endpoints().find(|endpoint| endpoint.container.id.as_ref().is_some_and(|id| id.as_str() == container.id()))
}

/// Describes a running container that is no longer in the network namespace of its `owner`.
fn stranding(sidecar: &Listed, owner: Option<&Listed>) -> Option<String> {
    sidecar.network_owner()?;
    let own = sidecar.namespace()?;
    let name = sidecar.name();
    let Some(owner) = owner else {
        let fix = recreate(sidecar);
        return Some(format!("{name} has no network, because it shares that of a removed container; hint: {fix}"));
    };
    if owner.namespace()? == own {
        return None;
    }
    Some(format!(
        "{name} has no network, because it shares the one that {} had before a restart; hint: run `{} restart {name}`",
        owner.name(),
        sidecar.runtime
    ))
}

/// Reports a URL label on a container that shares the LAN address of `owner`, as those in a pod do. The address has
/// one URL, which only the labels of its owner decide.
fn misplaced_label(cx: &RunContext<'_>, sidecar: &Listed, owner: &Listed) -> Option<Finding> {
    let is_owners = |it: &&EndpointView| it.container.id.as_ref().is_some_and(|id| id.as_str() == owner.id());
    let endpoint =
        cx.local_endpoints().filter(is_owners).find(|it| it.exposed.is_none() && !it.mdns_names.is_empty())?;
    // An exposed sidecar has an address and a URL of its own.
    if endpoint_of(cx, sidecar).is_some() {
        return None;
    }

    let labels = [NAME_LABEL, PORT_LABEL, SCHEME_LABEL].into_iter();
    let labels = labels.filter_map(|key| Some((key.to_owned(), sidecar.label(key)?.to_owned())));
    let wanted = UrlSettings::of_labels(&labels.collect()).ok()?;
    let setting = if let Some(port) = wanted.port.filter(|port| endpoint.web_port.is_none_or(|web| web.port != *port)) {
        endpoint.web_port_setting(port)
    } else if let Some(name) = wanted.name.filter(|name| !endpoint.mdns_names.contains(&format!("{name}{SUFFIX}"))) {
        format!("the label {NAME_LABEL}={name}")
    } else {
        let scheme = wanted.scheme.filter(|scheme| endpoint.web_port.is_some_and(|web| web.scheme != *scheme))?;
        format!("the label {SCHEME_LABEL}={scheme}")
    };

    let owner = &endpoint.name;
    let message = format!(
        "its URL labels have no effect, because it shares the network of {owner}; hint: remove them, and recreate \
         {owner} with {setting}"
    );
    Some(Finding::new(FindingCode::InvalidLabel, Subject::Container, sidecar.name(), message))
}

fn not_running(cx: &RunContext<'_>, container: &Listed) -> Option<Finding> {
    let Some(StartError { message, is_service, is_disconnected }) = container.start_error() else {
        return match container.unusual_state()? {
            ServiceState::Restarting => Some(not_ready(container, KEEPS_EXITING)),
            ServiceState::Exited => {
                let url = endpoint_of(cx, container)?.url()?;
                Some(not_ready(container, &format!("{url} does not open, because the container ended with an error")))
            }
            _ => None,
        };
    };
    // Whoever ran the job has seen its error, and no service depends on the container that it has left behind.
    if container.compose().is_job() {
        return None;
    }

    let name = container.name();
    let hint = if ["port is already allocated", "address already in use"].iter().any(|text| message.contains(text)) {
        let label = "on a LAN network, replace 80:PORT with the label trunkline.port=PORT";
        format!("publish another host port ({label}), then {}", recreate(container))
    } else if is_disconnected || container.recreate_command().is_some() {
        format!("once the cause is gone, {}", recreate(container))
    } else {
        format!("once the cause is gone, run `{} start {name}`", container.runtime)
    };

    let code = if is_service { FindingCode::ContainerStartFailed } else { FindingCode::ContainerNotReady };
    let problem =
        format!("{} could not start the container: {message}; hint: {hint}", container.runtime.product_name());
    Some(Finding::new(code, Subject::Container, name, problem))
}

fn not_ready(container: &Listed, problem: &str) -> Finding {
    let message = format!("{problem}; hint: run `{} logs {}`", container.runtime, container.name());
    Finding::new(FindingCode::ContainerNotReady, Subject::Container, container.name(), message)
}

fn recreate(container: &Listed) -> String {
    container.recreate_command().map_or_else(|| "recreate the container".into(), |command| format!("run `{command}`"))
}
