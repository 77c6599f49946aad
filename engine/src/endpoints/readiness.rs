//! Records whether a container can serve clients, which decides whether DNS prefers other replicas and
//! whether its routes are exported.

use model::Endpoint;
use model::view::EndpointView;

use crate::context::Context;
use crate::endpoints::permission;
use crate::endpoints::permission::Caller;
use crate::managers::set::Managers;
use crate::views::{lookup, objects};
use crate::{Error, ObjectKind, persist};

/// Marks the local endpoints that `reference` names as ready or not, and returns them.
pub(crate) fn set_ready(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    reference: &str,
    ready: bool,
) -> Result<Vec<EndpointView>, Error> {
    let found: Vec<Endpoint> = {
        let registry = cx.registry.lock();
        let views = lookup::find_container(&registry, &cx.this_host.id, reference, registry.endpoints.values())?;
        views.iter().filter_map(|view| registry.endpoints.get(&view.id).cloned()).collect()
    };
    if found.is_empty() {
        let hint = "; hint: run this on the container's host, which `trunkline endpoint ls` shows";
        return Err(Error::NotFound { object: ObjectKind::Endpoint, name: reference.into(), hint });
    }

    let mut views = Vec::new();
    for Endpoint { id, attachment, .. } in found {
        permission::authorize_target(cx, caller, &attachment)?;
        let _guard = cx.locks.endpoint(&id);
        let Some(current) = cx.registry.lock().endpoints.get(&id).cloned() else { continue };
        if current.not_ready == ready {
            persist::update_without_waiting(cx, &Endpoint { not_ready: !ready, ..current })?;
            managers.deliver_changes(cx);
        }
        views.push(objects::endpoint_view(cx, managers, &id)?);
    }
    Ok(views)
}
