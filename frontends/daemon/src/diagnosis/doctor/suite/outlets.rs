//! Lists the networks that carry containers' traffic off this host. Each counts as untested until a probe gets an
//! answer through it, so a kind of network that no test knows is never called healthy.

use std::collections::BTreeSet;

use engine::Outcome;
use model::view::{EndpointView, NetworkView};

use super::{Test, egress};
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::coverage::{Expectation, Outlet};

pub(super) const TEST: Test = Test::audit("networks in use", Scope::Check, run);

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    for network in cx.networks() {
        if let Some(expectation) = expectation(cx, network) {
            cx.coverage.lock().expect(&network.name, expectation);
        }
    }
    Outcome::NotApplicable
}

/// Returns `None` if the network has no running container here, or no way off this host.
fn expectation(cx: &RunContext<'_>, network: &NetworkView) -> Option<Expectation> {
    let mut local: Vec<&EndpointView> = cx.local_endpoints().filter(|own| own.network_id == network.id).collect();
    // The address of an exposed service outlasts its container.
    local.retain(|own| cx.exposed().is_none_or(|snapshot| !snapshot.idle.contains_key(&own.id)));
    let this = &local.first()?.host;
    let hosts: BTreeSet<_> = network.endpoints.iter().map(|endpoint| &endpoint.host).collect();

    let driver = network.settings.driver;
    let (outlet, reason) = if !driver.is_overlay() {
        if cx.diagnosis().rests_on_dummy(&network.parent) {
            return None;
        }
        (Outlet::Parent, "no gateway could be probed")
    } else if !driver.has_stored_peers() {
        (Outlet::Tunnel, "the addresses beyond its tunnel are unknown; test one with `trunkline explain`")
    } else if hosts.iter().any(|host| *host != this) {
        (Outlet::Tunnel, "no container on another host could be probed")
    } else if local.iter().any(|own| egress::is_used(cx, own.id.as_str())) {
        (Outlet::Egress, "the host's router could not be probed")
    } else {
        return None;
    };

    let mut parts = BTreeSet::from([network.name.clone(), network.parent.clone()]);
    parts.extend(local.iter().map(|own| own.name.clone()));
    if driver.has_stored_peers() {
        parts.extend(cx.hosts().iter().filter(|host| hosts.contains(&host.id)).map(|host| host.name.clone()));
    }
    Some(Expectation { outlet, reason, parts })
}
