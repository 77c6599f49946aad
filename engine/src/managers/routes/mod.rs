//! Routes that concern a whole sandbox, and therefore are not in the plan of one interface.
//!
//! The routes that an endpoint requests for its namespace, such as blackhole routes, can outlive its interface and must
//! be removed separately.

mod advertised;
mod replies;
mod via;

use kernel::KernelEvent;
use model::view::Finding;
use model::{Endpoint, Network, Subject};
use parking_lot::Mutex;
use plan::{LinkTag, Op};

use crate::Error;
use crate::context::Context;
use crate::interfaces::namespaces;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::routes::replies::Hairpins;
use crate::managers::{Manager, Repair, SandboxNeed};
use crate::nftables::Owner;

#[derive(Default)]
pub(crate) struct RouteManager {
    /// Held while a sandbox's routing rules are read and changed, so that an older view cannot undo a newer one.
    replies: Mutex<Hairpins>,
}

impl Manager for RouteManager {
    fn sandbox_need(&self, _cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        let has_work = endpoint.is_docker() && (!network.settings.driver.is_overlay() || network.ipv6());
        if has_work { SandboxNeed::Configure } else { SandboxNeed::None }
    }

    fn configure_sandbox(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        let routed = route_multicast(cx, network, endpoint, links);
        let protected = advertised::protect_subnets(cx, endpoint);
        routed.and(protected)
    }

    fn activate(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        add(cx, endpoint)?;
        self.try_route_replies(cx, network, endpoint);
        advertised::protect_subnets(cx, endpoint)
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        // The rules for Docker's `host-gateway` depend on host access.
        if previous.settings.host_access != network.settings.host_access {
            let endpoints = cx.registry.lock().ready_endpoints(&network.id);
            for endpoint in &endpoints {
                self.try_route_replies(cx, network, endpoint);
            }
        }
        Ok(())
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        if let KernelEvent::SandboxChanged(namespace) = event {
            self.follow_sandbox(cx, namespace);
        }
        advertised::repairs(cx, event)
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let protected = if endpoint.is_docker() { Ok(()) } else { advertised::protect_subnets(cx, endpoint) };
        cx.nftables.repair(&Owner::Routing(endpoint.attachment.namespace.clone()));
        let routed = self.route_replies(cx, network, endpoint);
        protected.and(routed)
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let mut findings = via::check(cx, network, endpoints);
        for endpoint in endpoints {
            let problems = cx.nftables.check(&Owner::Routing(endpoint.attachment.namespace.clone()));
            findings.extend(problems.into_iter().map(|it| it.into_finding(Subject::Endpoint, endpoint.display_name())));
        }
        Ok(findings)
    }

    fn collect(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
        if !dry_run {
            self.replies.lock().remove_leftovers(cx);
        }
        Ok(Vec::new())
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.try_route_replies(cx, network, endpoint);

        let mut ops = Vec::new();
        for route in &endpoint.namespace_routes {
            let registry = cx.registry.lock();
            let inside = registry.endpoints.inside(&endpoint.attachment.namespace);
            let is_needed =
                inside.iter().any(|other| other.id != endpoint.id && other.namespace_routes.contains(route));
            if !is_needed {
                ops.push(Op::DelNamespaceRoute(*route));
            }
        }

        let removed = apply(cx, endpoint, &ops);
        // Such a container can make this fail, which must not keep the endpoint from being removed.
        if endpoint.has_user_namespace() {
            return Ok(());
        }
        removed.map_err(Error::kernel("remove the static routes of container", endpoint.display_name()))
    }
}

/// Adds back the routes that the kernel deleted along with the endpoint's interface or address. Logs failures.
pub(crate) fn restore_namespace_routes(cx: &Context, endpoint: &Endpoint) {
    if let Err(error) = add(cx, endpoint) {
        tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to restore static routes");
    }
}

/// Gives a Docker container's LAN interface its multicast and broadcast routes. Docker's own routes have no metric, so
/// it could not rank the routes of several networks.
fn route_multicast(cx: &Context, network: &Network, endpoint: &Endpoint, links: &SandboxLinks) -> Result<(), Error> {
    let (observed, others): (Vec<_>, Vec<_>) = links.routes.iter().cloned().partition(plan::multicast::is_lan_route);
    let desired = plan::multicast::lan_routes(network, endpoint, &others);
    if observed == desired || !links.link.up {
        return Ok(());
    }

    let ops = Vec::from_iter(observed.into_iter().map(Op::DelRoute).chain(desired.into_iter().map(Op::AddRoute)));
    apply(cx, endpoint, &ops).map_err(Error::kernel("add the multicast route of container", endpoint.display_name()))
}

fn add(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    let usable = endpoint.namespace_routes.iter().filter(|route| endpoint.allows_family_of(route.destination.addr()));
    let ops: Vec<Op> = usable.copied().map(Op::AddNamespaceRoute).collect();
    apply(cx, endpoint, &ops).map_err(Error::kernel("add the static routes of container", endpoint.display_name()))
}

fn apply(cx: &Context, endpoint: &Endpoint, ops: &[Op]) -> Result<(), kernel::Error> {
    if ops.is_empty() {
        return Ok(());
    }
    cx.kernel.apply(&namespaces::netns_of(&endpoint.attachment), LinkTag::of(endpoint.id.as_str()), ops).map(drop)
}
