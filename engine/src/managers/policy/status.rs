//! Reports which endpoints are isolated, and those that policies cannot identify.

use crate::context::Context;
use crate::findings::endpoint_finding;
use crate::managers::policy::PolicyManager;
use crate::managers::policy::identity::identity;
use model::view::{EndpointPolicy, Finding};
use model::{Endpoint, EndpointId, FindingCode, Network};
use policy::{Compiled, Direction, Identity};
use std::collections::BTreeSet;

impl PolicyManager {
    /// Updates the cached views of the local endpoints among `changed`, or of all of them.
    pub(super) fn refresh_views(&self, cx: &Context, compiled: &Compiled, changed: Option<&BTreeSet<EndpointId>>) {
        let identities: Vec<(EndpointId, Identity)> = {
            let registry = cx.registry.lock();
            let endpoints: Vec<&Endpoint> = match changed {
                Some(ids) => ids.iter().filter_map(|id| registry.endpoints.get(id)).collect(),
                None => registry.endpoints.values().collect(),
            };
            let identify = |it: &Endpoint| Some((it.id.clone(), identity(registry.networks.get(&it.network)?, it)));
            endpoints.into_iter().filter_map(identify).collect()
        };
        let new: Vec<_> = identities.into_iter().filter_map(|(id, it)| Some((id, describe(compiled, &it)?))).collect();
        let mut views = self.views.lock();
        match changed {
            Some(ids) => ids.iter().for_each(|id| drop(views.remove(id))),
            None => views.clear(),
        }
        views.extend(new);
    }

    /// Reports a network that is isolated because a policy might refer to it by its name in Docker.
    pub(super) fn check_network_name(&self, network: &Network) -> Option<Finding> {
        let problem = "Docker has not reported the network's name, and a policy lists a network that does not exist, \
                       so its containers are isolated; hint: check that the daemon can reach Docker's API, or recreate \
                       the network with -o name=NAME";
        let is_in_doubt = self.source.is_in_doubt(network.name.as_str());
        is_in_doubt.then(|| Finding::new(FindingCode::PolicyIdentityUnknown, "network", &network.name, problem))
    }

    /// Reports the endpoints that policies cannot select or admit, because their names and labels are unknown.
    pub(super) fn check_identities(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Vec<Finding> {
        if !self.source.compiled(cx).needs_identity(network.name.as_str()) {
            return Vec::new();
        }
        let problem = "the container's name and labels are unknown, so network policies deny its traffic; hint: check \
                       that the daemon can reach Docker's API, and that the container has at most 8 KiB of labels";
        let unknown = endpoints.iter().filter(|endpoint| identity(network, endpoint).container.is_none());
        unknown.map(|it| endpoint_finding(FindingCode::PolicyIdentityUnknown, it, problem)).collect()
    }
}

fn describe(compiled: &Compiled, identity: &Identity) -> Option<EndpointPolicy> {
    let [ingress, egress] = Direction::BOTH.map(|direction| compiled.isolates(identity, direction));
    let selecting = compiled.policies().iter().filter(|policy| policy.selects(identity));
    let policies = selecting.map(|policy| policy.name.to_string()).collect();
    (ingress || egress).then_some(EndpointPolicy { policies, ingress, egress, unprotected: Vec::new() })
}
