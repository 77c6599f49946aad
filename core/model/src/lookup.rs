//! Resolves the name that a user gives for a container. Every command that takes a container uses this module.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::view::EndpointView;
use crate::{HostId, Name};

/// The shortest prefix that is taken for an ID. Shorter ones would match names such as `db`.
const MIN_ID_PREFIX: usize = 4;
/// The maximum number of candidates that an error lists.
const MAX_CANDIDATES: usize = 8;

/// A search for the container that `reference` names.
///
/// A reference is a name, an IP address or an ID. A name is the container's own, that of a pod without its namespace,
/// or an alias such as a Compose service, and it can be followed by `.NETWORK`. Any name beats an ID. After that, a
/// local container beats a remote one, and the kinds of name count in the order above.
#[derive(Debug, Clone)]
pub struct Lookup<'a> {
    /// The text that the user gave.
    pub reference: &'a str,
    /// The host whose containers are preferred, if any.
    pub local: Option<&'a HostId>,
    /// The lengths to which an ID may be abbreviated.
    pub id_lengths: RangeInclusive<usize>,
}

/// The endpoints through which a reference matches one container.
#[derive(Debug, Clone)]
pub struct Found<'a> {
    /// The first matching endpoint.
    pub first: &'a EndpointView,
    /// All matching endpoints, including `first`.
    pub endpoints: Vec<&'a EndpointView>,
    /// Whether the reference selects a network as well as the container.
    pub selects_network: bool,
}

/// A reference matches several containers equally well.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reference} matches several containers: {candidates}; hint: use one of these IDs")]
pub struct Ambiguous {
    reference: String,
    candidates: String,
}

/// How well an endpoint matches. The lowest rank wins, and the fields count in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_forgeable: bool,
    is_id: bool,
    is_remote: bool,
    kind: Match,
    /// A container's own endpoints come before its exposed address, which is in another namespace.
    is_exposed: bool,
}

/// The ways in which a reference can match, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Address,
    Name(NameMatch),
    NameAndNetwork(NameMatch),
    ContainerId,
    EndpointId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NameMatch {
    Own,
    Pod,
    Alias,
}

impl<'a> Lookup<'a> {
    /// Creates a search that accepts short ID prefixes.
    pub fn new(reference: &'a str, local: Option<&'a HostId>) -> Self {
        Self { reference, local, id_lengths: MIN_ID_PREFIX..=usize::MAX }
    }

    /// Returns whether the reference is `id` or an abbreviation of it.
    pub fn is_id(&self, id: &str) -> bool {
        id == self.reference || (self.id_lengths.contains(&self.reference.len()) && id.starts_with(self.reference))
    }

    /// Returns the endpoints that match best. They can belong to several containers, such as a service's replicas.
    pub fn all<'e>(&self, endpoints: impl IntoIterator<Item = &'e EndpointView>) -> Vec<&'e EndpointView> {
        let mut ranked = Vec::new();
        for endpoint in endpoints {
            if let Some(rank) = self.rank(endpoint) {
                ranked.push((rank, endpoint));
            }
        }

        let best = ranked.iter().map(|(rank, _)| *rank).min();
        ranked.into_iter().filter(|(rank, _)| Some(*rank) == best).map(|(_, endpoint)| endpoint).collect()
    }

    /// Returns the container that matches best, or `None` if none matches.
    ///
    /// # Errors
    /// Fails if several containers match equally well.
    pub fn one<'e>(
        &self,
        endpoints: impl IntoIterator<Item = &'e EndpointView>,
    ) -> Result<Option<Found<'e>>, Ambiguous> {
        let endpoints = self.all(endpoints);
        let Some(&first) = endpoints.first() else { return Ok(None) };
        if endpoints.iter().all(|other| first.is_same_container(other)) {
            let selects_network = !matches!(self.compare(first), Some(Match::Name(_) | Match::ContainerId));
            return Ok(Some(Found { first, endpoints, selects_network }));
        }

        let mut candidates: Vec<String> = endpoints.iter().copied().take(MAX_CANDIDATES).map(describe).collect();
        if endpoints.len() > MAX_CANDIDATES {
            candidates.push(format!("and {} more", endpoints.len() - MAX_CANDIDATES));
        }
        Err(Ambiguous { reference: self.reference.into(), candidates: candidates.join(", ") })
    }

    fn rank(&self, endpoint: &EndpointView) -> Option<Rank> {
        let kind = self.compare(endpoint)?;
        let is_exact = matches!(kind, Match::Address | Match::Name(NameMatch::Own) | Match::EndpointId);
        Some(Rank {
            // Any user can give a rootless container a name or an ID that resembles another container's.
            is_forgeable: endpoint.container.rootless && !is_exact,
            is_id: kind >= Match::ContainerId,
            is_remote: self.local != Some(&endpoint.host),
            kind,
            is_exposed: endpoint.exposed.is_some(),
        })
    }

    fn compare(&self, endpoint: &EndpointView) -> Option<Match> {
        if let Ok(address) = self.reference.parse::<IpAddr>() {
            return endpoint.ips().any(|own| own == address).then_some(Match::Address);
        }

        if let Some(kind) = name_kind(endpoint, self.reference) {
            return Some(Match::Name(kind));
        }
        let without_network = self.reference.strip_suffix(&endpoint.network).and_then(|name| name.strip_suffix('.'));
        if let Some(name) = without_network
            && let Some(kind) = name_kind(endpoint, name)
        {
            return Some(Match::NameAndNetwork(kind));
        }

        let container_id = endpoint.container.id.as_ref().map(Name::as_str);
        let owner_id = endpoint.owner.as_ref().map(|owner| owner.container.as_str());
        if container_id.is_some_and(|id| self.is_id(id)) || owner_id.is_some_and(|id| self.is_id(id)) {
            return Some(Match::ContainerId);
        }
        self.is_id(endpoint.id.as_str()).then_some(Match::EndpointId)
    }
}

/// Describes a candidate for the error about an ambiguous reference.
fn describe(endpoint: &EndpointView) -> String {
    let host = endpoint.host_name.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
    format!("{} ({}.{}{host})", endpoint.id.short(), endpoint.name, endpoint.network)
}

fn name_kind(endpoint: &EndpointView, name: &str) -> Option<NameMatch> {
    if endpoint.name == name || endpoint.sandbox.as_deref() == Some(name) {
        Some(NameMatch::Own)
    } else if endpoint.container.name.as_ref().is_some_and(|own| own.as_str() == name) {
        Some(NameMatch::Pod)
    } else if endpoint.aliases.iter().any(|alias| alias == name) {
        Some(NameMatch::Alias)
    } else {
        None
    }
}
