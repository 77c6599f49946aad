//! Describes an endpoint in the terms by which policies select it.

use model::{Endpoint, Name, Network};
use policy::{Compiled, Direction, Identity, Workload};

/// Returns whether policies can select `endpoint`. An exposed one is only a way to a port of the host, so the policies
/// of whatever serves that port apply instead.
pub(super) fn is_selectable(endpoint: &Endpoint) -> bool {
    endpoint.exposed.is_none()
}

/// Returns the identity of a local or remote endpoint.
pub(crate) fn identity(network: &Network, endpoint: &Endpoint) -> Identity {
    let container = endpoint.is_identified().then(|| workload(endpoint));
    Identity { network: network.name.to_string(), container }
}

fn workload(endpoint: &Endpoint) -> Workload {
    let container = &endpoint.container;
    let name = if container.rootless {
        // Any user can choose any name, so it counts only as `USER/NAME`.
        endpoint.display_name()
    } else if endpoint.has_runtime()
        && let Some(name) = &container.name
    {
        name.to_string()
    } else {
        endpoint.name.to_string()
    };

    let prefix = if container.rootless { Workload::USER_PREFIX } else { "" };
    let namespace = container.namespace.as_ref().map_or(Workload::DEFAULT_NAMESPACE, Name::as_str);
    let labels = endpoint.secret_labels.for_selectors(&endpoint.options.labels);
    Workload { name, namespace: format!("{prefix}{namespace}"), labels }
}

/// Returns whether the policies restrict an endpoint in either direction.
pub(super) fn is_isolated(compiled: &Compiled, identity: &Identity) -> bool {
    Direction::BOTH.into_iter().any(|direction| compiled.isolates(identity, direction))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_context::TestContext;

    #[test]
    fn user_is_not_in_the_namespace_of_the_same_name() {
        let context = TestContext::new();
        let network = context.add_network("overlay", &[]);
        let mut endpoint = context.endpoint(&network, 2);
        endpoint.container.namespace = model::Container::field("monitoring");

        for (namespace, is_for_user) in [("monitoring", false), ("user:monitoring", true)] {
            let metadata = format!("metadata: {{name: a, namespace: '{namespace}'}}");
            let source = format!("apiVersion: trunkline/v1\nkind: NetworkPolicy\n{metadata}\nspec: {{}}");
            let compiled = Compiled::new(policy::parse(&source).unwrap(), policy::Subnets::new());
            for rootless in [false, true] {
                endpoint.container.rootless = rootless;
                assert_eq!(is_isolated(&compiled, &identity(&network, &endpoint)), rootless == is_for_user);
            }
        }
    }
}
