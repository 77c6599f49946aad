//! Finds the container that a request names, among the records in the registry.

use model::lookup::Lookup;
use model::view::{EndpointView, SandboxView};
use model::{Endpoint, ErrorCode, HostId, Sandbox};

use crate::Error;
use crate::context::Context;
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::registry::reference::SHORT_ID_LEN;
use crate::views::objects;

/// Returns the endpoints among `candidates` through which `reference` names one container, or none if nothing matches.
/// The containers of the host `local` are preferred.
///
/// An ID must be complete or as in listings, because the caller is about to change the container.
pub(crate) fn find_container<'a>(
    registry: &Registry,
    local: &HostId,
    reference: &str,
    candidates: impl Iterator<Item = &'a Endpoint>,
) -> Result<Vec<EndpointView>, Error> {
    let views: Vec<_> = candidates.filter_map(|endpoint| objects::recorded_endpoint_view(registry, endpoint)).collect();
    let found = Lookup { reference, local: Some(local), id_lengths: SHORT_ID_LEN..=SHORT_ID_LEN }.one(&views);
    let found = found.map_err(|error| Error::Invalid(ErrorCode::InvalidArgument, error.to_string()))?;
    let Some(container) = found else { return Ok(Vec::new()) };
    Ok(container.endpoints.into_iter().cloned().collect())
}

/// Returns the view of the sandbox that a user's `reference` names.
pub(crate) fn inspect_sandbox(cx: &Context, managers: &Managers, reference: &str) -> Result<SandboxView, Error> {
    let id = find_sandbox(&cx.registry.lock(), &cx.this_host.id, reference)?.id.clone();
    objects::get_sandbox(cx, managers, id.as_str())
}

/// Finds a sandbox by its own name or ID, which also works after it has exited, or else like any other container.
pub(crate) fn find_sandbox<'a>(registry: &'a Registry, local: &HostId, reference: &str) -> Result<&'a Sandbox, Error> {
    let not_found = match registry.sandbox(reference) {
        Ok(sandbox) => return Ok(sandbox),
        Err(error) => error,
    };

    let all = registry.endpoints.values().chain(registry.remote.values());
    let problem = match find_container(registry, local, reference, all)?.first() {
        Some(EndpointView { name, host, host_name, .. }) if host != local => {
            let host = host_name.as_deref().unwrap_or(host.short());
            format!("container {name} is on host {host}; hint: run the command there")
        }
        Some(EndpointView { sandbox: Some(name), .. }) => return registry.sandbox(name),
        Some(EndpointView { name, owner: Some(_), .. }) => format!(
            "container {name} was not started by `trunkline run`; hint: use its runtime, such as docker or podman"
        ),
        _ => return Err(not_found),
    };
    Err(Error::Invalid(ErrorCode::SandboxNotFound, problem))
}
