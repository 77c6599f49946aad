//! Groups endpoints by the policies and selectors that match them, and computes what each group may do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use model::PortMap;

use crate::disjoint::{Block, BlockBuilder};
use crate::policy::{Direction, Peer, Policy, Rule, Subnets};
use crate::selector::{Identity, Selector};
use crate::services::Services;
use crate::{internet, services};

/// All policies, prepared for computing [`Tables`](crate::Tables). The default value has no policies.
#[derive(Debug, Default)]
pub struct Compiled {
    policies: Vec<Policy>,
    subnets: Subnets,
    /// The distinct selectors among the peers, each with a number.
    selectors: BTreeMap<Selector, usize>,
}

/// The indexes of the policies whose rules apply to an isolated endpoint in one direction.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Profile {
    pub(crate) direction: Direction,
    policies: Vec<usize>,
}

/// The numbers of the peer selectors that match an endpoint. No rule can tell two endpoints of a class apart.
pub(crate) type Class = BTreeSet<usize>;

/// The services that a profile allows with the containers that match a selector, by the selector's number.
pub(crate) type SelectorServices = BTreeMap<usize, Vec<Services>>;

impl Compiled {
    /// Prepares `policies`. A peer network that `subnets` lacks matches no address.
    pub fn new(mut policies: Vec<Policy>, subnets: Subnets) -> Self {
        let namespaces = policies.iter().filter_map(|policy| policy.declares.clone()).collect();

        let mut selectors = BTreeMap::new();
        let rules =
            policies.iter_mut().flat_map(|policy| policy.ingress.iter_mut().chain(&mut policy.egress)).flatten();
        for peer in rules.flat_map(|rule| &mut rule.peers) {
            if let Peer::Containers(selector) = peer {
                selector.resolve(&namespaces);
                let number = selectors.len();
                selectors.entry(selector.clone()).or_insert(number);
            }
        }

        Self { policies, subnets, selectors }
    }

    /// Returns the policies for a firewall that sees an endpoint's incoming packets before `map` translates them.
    ///
    /// Ingress rules name the container's own ports, so a published port is allowed exactly if its target is.
    pub fn behind(&self, map: &PortMap) -> Self {
        let mut policies = self.policies.clone();
        for rules in policies.iter_mut().filter_map(|policy| policy.ingress.as_mut()) {
            for rule in rules.iter_mut() {
                rule.services = rule.services.iter().flat_map(|services| services.behind(map)).collect();
            }
            rules.retain(|rule| !rule.services.is_empty());
        }
        Self { policies, subnets: self.subnets.clone(), selectors: self.selectors.clone() }
    }

    /// Returns the policies.
    pub fn policies(&self) -> &[Policy] {
        &self.policies
    }

    /// Returns the subnets of the peer networks.
    pub fn subnets(&self) -> &Subnets {
        &self.subnets
    }

    /// Returns whether there are no policies.
    pub fn is_empty(&self) -> bool {
        self.policies.is_empty()
    }

    /// Returns whether a policy selects by the label `key` in a way that needs even the values that look secret.
    pub fn needs_secret(&self, key: &str) -> bool {
        let mut selectors = self.policies.iter().flat_map(|it| it.peer_selectors().into_iter().chain([&it.selector]));
        selectors.any(|selector| selector.needs_secret(key))
    }

    /// Returns whether any policy applies to the network with this name.
    pub fn covers(&self, network: &str) -> bool {
        self.policies.iter().any(|policy| policy.covers(network))
    }

    /// Returns whether any policy on `network` depends on the names, namespaces or labels of containers.
    pub fn needs_identity(&self, network: &str) -> bool {
        self.policies.iter().any(|policy| policy.covers(network) && is_selective(policy))
    }

    /// Returns whether the endpoint's connections in `direction` are dropped unless a rule allows them.
    pub fn isolates(&self, identity: &Identity, direction: Direction) -> bool {
        self.policies.iter().any(|policy| policy.rules(direction).is_some() && policy.may_select(identity))
    }

    /// Returns the rules that apply to an endpoint in `direction`, or `None` if it is not isolated.
    pub fn rules(&self, identity: &Identity, direction: Direction) -> Option<Vec<&Rule>> {
        let profile = self.profile(&[identity], direction)?;
        Some(self.rules_of(&profile).collect())
    }

    /// Returns the addresses of the DNS servers to which an endpoint's queries may be forwarded, or `None` for any.
    ///
    /// These are the servers that it could query itself. If those include the internet, nothing is left to protect.
    pub fn dns_servers(&self, identity: &Identity) -> Option<Vec<RangeInclusive<IpAddr>>> {
        let profile = self.profile(&[identity], Direction::Egress)?;
        if self.rules_of(&profile).any(|rule| rule.services.iter().any(has_dns) && rule.peers.iter().any(is_internet)) {
            return None;
        }

        let (blocks, _) = self.expand(&profile);
        Some(blocks.into_iter().filter(|block| has_dns(&block.services)).map(|block| block.addresses).collect())
    }

    /// Returns the profile of the endpoints that share a port, or `None` if none of them is isolated.
    pub(crate) fn profile(&self, identities: &[&Identity], direction: Direction) -> Option<Profile> {
        if !identities.iter().any(|identity| self.isolates(identity, direction)) {
            return None;
        }

        let policies = self
            .policies
            .iter()
            .enumerate()
            .filter(|(_, policy)| policy.rules(direction).is_some() && identities.iter().any(|it| policy.selects(it)))
            .map(|(index, _)| index)
            .collect();
        Some(Profile { direction, policies })
    }

    pub(crate) fn class(&self, identity: &Identity) -> Class {
        self.selectors.iter().filter(|(selector, _)| selector.matches(identity)).map(|(_, number)| *number).collect()
    }

    /// Returns what a profile allows by address, and what it allows by selector.
    pub(crate) fn expand(&self, profile: &Profile) -> (Vec<Block>, SelectorServices) {
        let mut blocks = BlockBuilder::default();
        let mut by_selector = SelectorServices::new();
        for Rule { peers, services } in self.rules_of(profile) {
            for peer in peers {
                match peer {
                    Peer::Any => {
                        blocks.add(IpNet::V4(Default::default()), &[], services);
                        blocks.add(IpNet::V6(Default::default()), &[], services);
                    }
                    Peer::Network(name) => {
                        let Some(prefixes) = self.subnets.get(name) else { continue };
                        for prefix in prefixes {
                            blocks.add(*prefix, &[], services);
                        }
                    }
                    Peer::Internet(except) => {
                        for (cidr, except) in internet::blocks(except, &self.subnets) {
                            blocks.add(cidr, &except, services);
                        }
                    }
                    Peer::Addresses { cidr, except } => blocks.add(*cidr, except, services),
                    Peer::Containers(selector) => {
                        // `new` numbered every selector.
                        by_selector.entry(self.selectors[selector]).or_default().extend_from_slice(services);
                    }
                }
            }
        }
        (blocks.build(), by_selector)
    }

    fn rules_of<'a>(&'a self, profile: &Profile) -> impl Iterator<Item = &'a Rule> {
        profile.policies.iter().filter_map(|index| self.policies[*index].rules(profile.direction)).flatten()
    }
}

/// Returns whether any selector in `policy` distinguishes between containers.
fn is_selective(policy: &Policy) -> bool {
    !policy.selector.is_empty()
        || policy.peers().any(|peer| matches!(peer, Peer::Containers(selector) if !selector.is_empty()))
}

fn has_dns(services: &Services) -> bool {
    services.contains(services::UDP, 53)
}

fn is_internet(peer: &Peer) -> bool {
    match peer {
        Peer::Any | Peer::Internet(_) => true,
        Peer::Addresses { cidr, .. } => cidr.prefix_len() == 0,
        Peer::Containers(_) | Peer::Network(_) => false,
    }
}

/// Returns the services that a profile allows with the containers of `class`.
pub(crate) fn class_services(profile: &SelectorServices, class: &Class) -> Vec<Services> {
    services::union(class.iter().filter_map(|selector| profile.get(selector)).flatten())
}
