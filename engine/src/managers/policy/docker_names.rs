//! Applies policies to the networks that have another name in Docker.
//!
//! A network that Docker creates normally takes Docker's name for it. It cannot if another network has that name, or if
//! containers attached before Docker reported it. A policy for that name must cover the network all the same.

use std::collections::{BTreeMap, BTreeSet};

use model::{Network, Runtime};
use policy::Policy;

use crate::registry::runtimes::{DOCKER_NAME_LABEL, generated_name};
use crate::registry::{Registry, trust};

/// The name under which `policy ls`, `status` and `explain` show the substitute for a policy that might apply.
const UNNAMED: &str = "(unnamed Docker network)";

/// The networks that a set of policies covers, or might cover, although it does not list them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DockerNames {
    /// Docker's name for each network that a policy lists under that name.
    aliases: BTreeMap<String, String>,
    /// The networks whose name Docker has not reported, if a policy lists a name that no network has.
    unnamed: BTreeSet<String>,
}

/// Returns Docker's name for a network that it created.
pub(super) fn docker_name(network: &Network) -> Option<&String> {
    network.labels.get(DOCKER_NAME_LABEL)
}

fn is_unnamed(network: &Network) -> bool {
    let docker_id = network.labels.get(&Runtime::Docker.network_label());
    docker_name(network).is_none() && docker_id.is_some_and(|id| network.name.as_str() == generated_name(id))
}

impl DockerNames {
    pub(super) fn find(registry: &Registry, policies: &[Policy]) -> Self {
        let listed: BTreeSet<&String> = policies.iter().flat_map(|policy| policy.networks.iter().flatten()).collect();
        let mut found = Self::default();
        if listed.is_empty() {
            return found;
        }

        for network in registry.networks.values() {
            let name = network.name.as_str();
            if let Some(alias) = docker_name(network).filter(|alias| *alias != name && listed.contains(alias)) {
                found.aliases.insert(name.to_owned(), alias.clone());
            } else if is_unnamed(network) && !listed.contains(&name.to_owned()) {
                found.unnamed.insert(name.to_owned());
            }
        }

        let mut missing = listed;
        for network in registry.networks.values().filter(|network| trust::is_accepted(registry, network)) {
            missing.retain(|name| *name != network.name.as_str() && Some(*name) != docker_name(network));
        }
        if missing.is_empty() {
            found.unnamed.clear();
        }
        found
    }

    /// Returns whether the network with this name is isolated because a policy might apply to it.
    pub(super) fn is_in_doubt(&self, network: &str) -> bool {
        self.unnamed.contains(network)
    }

    /// Returns the policies to enforce in place of `policies`.
    pub(super) fn apply(&self, policies: &[Policy]) -> Vec<Policy> {
        let mut effective = policies.to_vec();
        for networks in effective.iter_mut().filter_map(|policy| policy.networks.as_mut()) {
            let covered = self.aliases.iter().filter(|(_, alias)| networks.contains(*alias));
            let covered: Vec<String> = covered.map(|(name, _)| name.clone()).collect();
            networks.extend(covered);
        }

        if !self.unnamed.is_empty() {
            effective.push(Policy::deny_all(UNNAMED, self.unnamed.clone()));
        }
        effective
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::phase::Phase;
    use crate::testing::test_host::TestHost;

    #[test]
    fn policy_covers_a_network_that_has_or_might_have_its_name_in_docker() {
        let id = "0123456789abcdef";
        let generated = "docker-0123456789ab";
        // The network's name, Docker's name for it, the name in the policy, and the policy that covers the network.
        for (name, alias, listed, expected) in [
            (generated, None, "fresh", Some(UNNAMED)),
            (generated, None, "other", None),
            (generated, None, generated, Some("p")),
            (generated, Some("fresh"), "fresh", Some("p")),
            (generated, Some("unrelated"), "fresh", None),
            ("other-host2", Some("other"), "other", Some("p")),
            ("chosen", None, "fresh", None),
        ] {
            let host = TestHost::new();
            let mut registry = host.engine.cx.registry.lock().clone();
            let mut network = crate::schema::tests::network(1, name, "192.168.0.0/24");
            network.labels.insert(Runtime::Docker.network_label(), id.into());
            network.labels.extend(alias.map(|alias| (DOCKER_NAME_LABEL.into(), alias.to_owned())));
            registry.networks.insert(network, Phase::Ready);
            registry.networks.insert(crate::schema::tests::network(2, "other", "192.168.0.0/24"), Phase::Ready);
            let header = "apiVersion: trunkline/v1\nkind: NetworkPolicy\nmetadata: {name: p}";
            let policies = policy::parse(&format!("{header}\nspec: {{networks: [{listed}]}}")).unwrap();
            let effective = DockerNames::find(&registry, &policies).apply(&policies);
            let covering = effective.iter().find(|policy| policy.covers(name)).map(|policy| policy.name.as_str());
            assert_eq!(covering, expected, "{name} {alias:?} {listed}");
        }
    }
}
