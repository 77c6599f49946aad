//! Records whether a container can serve clients, which decides whether DNS prefers other replicas.

use crate::caller::Caller;
use crate::context::Context;
use crate::managers::set::Managers;
use crate::ops::endpoint::permission::authorize_target;
use crate::ops::view::objects::endpoint_view;
use crate::persist::{rewrite_endpoint, update_locally};
use crate::{Error, ObjectKind, reference};
use model::view::EndpointView;
use model::{Endpoint, ErrorCode};

/// Marks the local endpoints that `reference` names as ready or not, and returns them.
pub(crate) fn set_ready(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    reference: &str,
    ready: bool,
) -> Result<Vec<EndpointView>, Error> {
    let mut views = Vec::new();
    for Endpoint { id, attachment, .. } in find_container(cx, reference)? {
        authorize_target(cx, caller, &attachment)?;
        let _guard = cx.locks.endpoint(&id);
        let Some(current) = cx.registry.lock().endpoints.get(&id).cloned() else { continue };
        if current.not_ready == ready {
            let updated = Endpoint { not_ready: !ready, ..current };
            match cx.records.origin() {
                Some(_) => update_locally(cx, &updated)?,
                None => rewrite_endpoint(cx, &updated, |txn| txn)?,
            }
            managers.deliver_changes(cx);
        }
        views.push(endpoint_view(cx, managers, &id)?);
    }
    Ok(views)
}

/// Returns the endpoints of the container with the name or ID `reference`, or the one endpoint that has it.
fn find_container(cx: &Context, reference: &str) -> Result<Vec<Endpoint>, Error> {
    let matches = |e: &&Endpoint| {
        let ids = [Some(e.id.as_str()), e.container.id.as_ref().map(model::Name::as_str)];
        e.display_name() == reference
            || e.owner.as_ref().is_some_and(|owner| owner.container == reference)
            || ids.into_iter().flatten().any(|id| reference::is_id(reference, id))
    };
    let found: Vec<Endpoint> = cx.registry.lock().endpoints.values().filter(matches).cloned().collect();
    let Some(first) = found.first() else {
        let hint = "; hint: run this on the container's host, which `trunkline endpoint ls` shows";
        return Err(Error::NotFound { object: ObjectKind::Endpoint, name: reference.into(), hint });
    };
    if found.iter().any(|other| other.attachment.namespace != first.attachment.namespace) {
        let ids: Vec<&str> = found.iter().map(|endpoint| endpoint.id.short()).collect();
        let message = format!("{reference} matches several containers; hint: specify one of {}", ids.join(", "));
        return Err(Error::Invalid(ErrorCode::InvalidArgument, message));
    }
    Ok(found)
}
