//! Finds the previous assignment of a Docker container, whose identity may be uncertain when it needs an address.
//!
//! The frontend supplies *candidates*: the containers that Docker may be connecting. Docker 29 names the container to
//! the IPAM driver. Otherwise, there are several if containers start concurrently, and none if Docker's API is
//! unavailable, as at boot. The lowest address is then used, which keeps an address wherever Docker's own driver does.

use std::cmp::Reverse;

use ledger::{Holder, PreviousAssignment};
use model::{Container, Network, Runtime};

use crate::addresses::{choice, slots};
use crate::registry::Registry;
use crate::request::EndpointRequest;

/// Returns whether `container` is one of the `candidates`. Its ID identifies a container that was renamed.
pub(crate) fn is_candidate(candidates: &[Container], container: &Container) -> bool {
    candidates.iter().any(|candidate| {
        (candidate.name.is_some() && candidate.name == container.name)
            || (candidate.id.is_some() && candidate.id == container.id)
    })
}

/// Returns whether one of this host's Docker containers held an assignment. Their names are unique only per host.
pub(crate) fn is_local_docker(registry: &Registry, PreviousAssignment { holder, .. }: &PreviousAssignment) -> bool {
    holder.runtime == Some(Runtime::Docker) && holder.host.as_ref() == registry.this_host.as_ref().map(|(id, _)| id)
}

/// Returns the assignments of this host's Docker containers.
pub(crate) fn docker_assignments<'a>(
    registry: &'a Registry,
    network: &Network,
) -> impl Iterator<Item = (&'a PreviousAssignment, &'a Holder)> + use<'a> {
    let all = choice::assignments(registry, network).map(|(old, _)| (old, &old.holder));
    all.filter(move |(old, _)| is_local_docker(registry, old))
}

/// Returns the assignments that may belong to the container of `request`, the most likely one first.
pub(super) fn ranked<'a>(
    registry: &'a Registry,
    network: &Network,
    request: &EndpointRequest,
) -> Vec<&'a PreviousAssignment> {
    let candidates = &request.candidates;
    let mut all: Vec<_> =
        choice::assignments(registry, network).filter(|(old, _)| is_local_docker(registry, old)).collect();
    // An exposed service's address is never given out as a guess.
    all.retain(|(old, _)| !old.holder.is_exposed || is_candidate(candidates, &old.holder.container));
    let last_start = all.iter().filter(|(old, _)| !old.fixed).map(|(old, _)| old.created).max();
    let (mut own, mut others): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|(old, _)| candidates.is_empty() || is_candidate(candidates, &old.holder.container));

    // A container that started concurrently may have received this container's address, and left its own.
    let mut running = Vec::new();
    if own.iter().any(|(old, _)| !old.fixed) {
        running.extend(registry.endpoints.on(&network.id).iter().map(|endpoint| endpoint.container.clone()));
    }
    others.retain(|(old, _)| is_candidate(&running, &old.holder.container));

    let order = |&(old, recency): &(&'a PreviousAssignment, Option<u64>)| {
        let has_other_fingerprint = request.fingerprint != 0 && old.holder.fingerprint != request.fingerprint;
        // At boot, Docker starts only the containers that were running last.
        let is_outdated = candidates.is_empty() && Some(old.released) < last_start;
        let last_stop = if candidates.len() == 1 {
            (recency, Some(old.released))
        } else {
            (if request.reach.is_offline { recency } else { None }, None)
        };
        let is_started = is_partly_offered(registry, network, old);
        (!is_started, has_other_fingerprint, recency.is_none(), is_outdated, Reverse(last_stop), &old.addresses)
    };
    own.sort_by_cached_key(order);
    others.sort_by_cached_key(order);
    own.into_iter().chain(others).map(|(old, _)| old).collect()
}

/// Returns whether Docker has asked for one of the addresses. It requests IPv4 and IPv6 addresses separately.
pub(crate) fn is_partly_offered(registry: &Registry, network: &Network, old: &PreviousAssignment) -> bool {
    old.addresses
        .iter()
        .filter_map(|address| slots::find(registry, network, *address))
        .any(|slot| slot.offer.is_some() && slot.user.is_none())
}
