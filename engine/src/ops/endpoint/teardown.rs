//! Tears down an endpoint after a detach, a failed attach or a crash. Teardown is idempotent, and the intent is cleared
//! only after every step has succeeded.

use ledger::Holder;
use model::{Endpoint, Network};

use crate::Error;
use crate::addresses::removal;
use crate::context::Context;
use crate::host::{persist, sandbox};
use crate::managers::set::Managers;
use crate::ops::endpoint::links;
use crate::records::intent::Subject;

/// Removes an endpoint from the kernel, the store and IPAM.
///
/// `has_run` is false for the endpoint of a failed attach.
pub(crate) fn run(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    has_run: bool,
) -> Result<(), Error> {
    removal::remove_endpoint(cx, network, endpoint, has_run, &|| {
        links::remove_endpoint_links(cx, managers, network, endpoint)
    })?;
    if has_run && Holder::of(endpoint).is_recognizable() {
        managers.probe.record_released(network, endpoint);
    }

    managers.teardown(cx, network, endpoint)?;
    sandbox::forget_docker_egress(cx, &endpoint.id);
    persist::delete_handoff(cx, &endpoint.id)?;
    cx.intents.clear(Subject::Endpoint(endpoint.id.clone()))
}
