//! Maintains the [guards](plan::guard) of rootless containers on macvlan, and of networks with the `guard` option.
//!
//! A guard passes nothing until its interfaces have the port filter. It is removed with the endpoint's other links.

use std::sync::Arc;
use std::time::Duration;

use model::view::Finding;
use model::{Endpoint, FindingCode, Network};
use plan::LinkPlan;
use plan::port_filter::Role;

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::links::ADDRESS_IN_USE;
use crate::interfaces::protect::PortPlan;
use crate::interfaces::{guards, links, protect};
use crate::managers::Manager;
use crate::managers::dns::Leases;
use crate::port_filter::{Interface, PortId, Segment};
use crate::{Error, findings};

/// How often to try while the endpoint's MAC address is in use, as it is by the DHCP client's departing interface.
const UPLINK_ATTEMPTS: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(10);

pub(crate) struct GuardManager {
    leases: Arc<dyn Leases>,
}

impl GuardManager {
    pub(crate) fn new(leases: Arc<dyn Leases>) -> Self {
        Self { leases }
    }

    /// Creates or repairs the contents of an endpoint's guard, and connects the container once its veth pair exists.
    /// Does nothing if the endpoint needs no guard.
    pub(crate) fn converge(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.try_converge(cx, network, endpoint).map_err(failed(endpoint))
    }

    fn try_converge(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), kernel::Error> {
        let Some([uplink, port]) = guards::guard_links(cx, network, endpoint) else { return Ok(()) };
        let netns = guards::guard_netns(cx, &endpoint.id)?;

        let leased = self.leases.address6_of(&endpoint.id).map(Into::into);
        // The caller's copy may predate a change of the leased address.
        let current = cx.registry.lock().endpoints.get(&endpoint.id).unwrap_or(endpoint).clone();
        let segment = Segment::Guard(endpoint.id.clone());
        let sources = plan::guard::sources(&network.settings, &current, leased);
        cx.filters.set_sources(&segment, || sources.into_iter().collect())?;

        links::converge_link(cx, &netns, &uplink)?;
        if let Some(link) = cx.kernel.observe_port(&netns, &uplink)? {
            let role = Role::uplink(&current);
            let interface = Interface::new(netns.clone(), link.info.index, segment, role);
            cx.filters.attach(&PortId::Uplink(endpoint.id.clone()), interface)?;
        }
        if cx.kernel.observe_port(&netns, &port)?.is_none() {
            return Ok(());
        }

        protect::protect_port(cx, endpoint, PortPlan::in_guard(&netns, network, &current, port.clone()))?;
        links::converge_port(cx, &netns, &port)
    }
}

fn failed(endpoint: &Endpoint) -> impl FnOnce(kernel::Error) -> Error {
    Error::kernel("set up the guard of container", endpoint.display_name())
}

/// Returns the operations that would repair a guard's `links`. The endpoint's own check reports a missing port.
fn drift(cx: &Context, endpoint: &Endpoint, links: &[LinkPlan]) -> Result<Vec<plan::Op>, kernel::Error> {
    let observed = cx.kernel.observe(&guards::guard_netns(cx, &endpoint.id)?, None)?;

    let mut ops = Vec::new();
    for plan in links {
        let found = observed.iter().find(|link| link.info.has_tag(plan.link.tag));
        let is_missing_port = found.is_none() && plan.link.kind == plan::LinkKind::Veth(None);
        if !is_missing_port {
            ops.extend(plan::delta(plan, found));
        }
    }
    Ok(ops)
}

impl Manager for GuardManager {
    fn setup(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if !endpoint.is_guarded(network) {
            return Ok(());
        }

        cx.kernel.create_namespace(&guards::guard_path(cx, &endpoint.id), false).map_err(failed(endpoint))?;
        for _ in 1..UPLINK_ATTEMPTS {
            match self.try_converge(cx, network, endpoint) {
                Err(error) if error.errno() == Some(ADDRESS_IN_USE) => std::thread::sleep(RETRY_DELAY),
                result => return result.map_err(failed(endpoint)),
            }
        }
        self.converge(cx, network, endpoint)
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if endpoint.is_guarded(network) {
            cx.filters.forget_segment(&Segment::Guard(endpoint.id.clone()));
        }
        Ok(())
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.converge(cx, network, endpoint)
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let mut findings = Vec::new();
        for endpoint in endpoints {
            let Some(links) = guards::guard_links(cx, network, endpoint) else { continue };
            let problem = match drift(cx, endpoint, &links) {
                Ok(ops) if ops.is_empty() => continue,
                Ok(ops) => {
                    format!("the container's guard has changed: {}; hint: {AUTO_REPAIR_HINT}", findings::changes(&ops))
                }
                Err(error) => format!("failed to inspect the container's guard: {error}; hint: restart the container"),
            };
            findings.push(findings::endpoint_finding(FindingCode::GuardDrift, endpoint, problem));
        }
        Ok(findings)
    }
}
