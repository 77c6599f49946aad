//! Adds the routes that an endpoint requests for its namespace, such as blackhole routes. Unlike routes through the
//! endpoint's interface, these can outlive the interface and must be removed separately.

use crate::Error;
use crate::context::Context;
use crate::managers::Manager;
use crate::netns::netns_of;
use model::{Endpoint, Network};
use plan::{LinkTag, Op};

pub(crate) struct RouteManager;

impl Manager for RouteManager {
    fn activate(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        add(cx, endpoint)
    }

    fn teardown(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let is_needed = |route| {
            let registry = cx.registry.lock();
            let inside = registry.endpoints.inside(&endpoint.attachment.namespace);
            inside.iter().any(|other| other.id != endpoint.id && other.namespace_routes.contains(&route))
        };
        let unused = endpoint.namespace_routes.iter().copied().filter(|route| !is_needed(*route));
        let ops: Vec<Op> = unused.map(Op::DelNamespaceRoute).collect();
        apply(cx, endpoint, &ops)
            .map_err(Error::kernel("remove the static routes of container", endpoint.display_name()))
    }
}

/// Adds back the routes that the kernel deleted along with the endpoint's interface or address. Logs failures.
pub(crate) fn restore_namespace_routes(cx: &Context, endpoint: &Endpoint) {
    if let Err(error) = add(cx, endpoint) {
        tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to restore static routes");
    }
}

fn add(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    let ops: Vec<Op> = endpoint.namespace_routes.iter().copied().map(Op::AddNamespaceRoute).collect();
    apply(cx, endpoint, &ops).map_err(Error::kernel("add the static routes of container", endpoint.display_name()))
}

fn apply(cx: &Context, endpoint: &Endpoint, ops: &[Op]) -> Result<(), kernel::Error> {
    if ops.is_empty() {
        return Ok(());
    }
    cx.kernel.apply(&netns_of(&endpoint.attachment), LinkTag::of(endpoint.id.as_str()), ops).map(drop)
}
