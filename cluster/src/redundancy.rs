//! Helps a cluster of three or more hosts to keep three voters.

use std::collections::BTreeSet;
use std::time::Duration;

use model::view::{Finding, HostState};
use model::{FindingCode, Subject};

use crate::control::{ClusterUpdate, Request};
use crate::error::Error;
use crate::node::Node;
use crate::plan::VOTERS;
use crate::state::State;
use crate::system;
use crate::trust::Serial;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the hosts that may be members but do not respond.
pub(crate) fn absent_candidates(node: &Node, state: &State) -> BTreeSet<Serial> {
    let others: Vec<_> = state.hosts().filter(|host| !host.client_only && host.serial != state.host.serial).collect();
    let responses = system::in_parallel(&others, |host| {
        if node.nat_of(&host.id).is_some() {
            return Err(Error::state("a host behind NAT cannot be a member"));
        }

        let address = state.directory.member(host.serial).map_or(host.address, |member| member.address);
        node.remote(&host.id, address)?.call::<ClusterUpdate>(&Request::Locate, REQUEST_TIMEOUT)
    });
    others.iter().zip(responses).filter(|(_, response)| response.is_err()).map(|(host, _)| host.serial).collect()
}

/// Names the host on which to recover the store. All hosts name the same one, because two recoveries would split the
/// cluster. Without a quorum, only the operator knows whether that host is gone or has missed changes.
pub(crate) fn recovery_place(state: &State) -> Option<String> {
    let first = state.directory.voters().next()?;
    let name = &first.name;
    if state.directory.members.len() == 1 {
        return Some(name.clone());
    }
    let or_gone = if first.serial == state.host.serial { "" } else { "is gone or " };
    Some(format!("{name} (or, if {name} {or_gone}went down before the others, on the member that worked last)"))
}

/// Warns if the cluster has enough running hosts to survive a failure, but too few voters. Hosts behind NAT cannot
/// vote, and do not count.
pub(crate) fn warning(node: &Node) -> Option<Finding> {
    let state = node.state();
    let voters = state.directory.voters().count();
    if voters >= VOTERS || !node.store.health().reachable {
        return None;
    }

    let engine = node.engine().ok()?;
    let running = engine.cached_hosts().into_iter().filter(|host| host.status == HostState::Alive);
    let hosts = running.filter(|host| node.nat_of(&host.id).is_none()).count();
    if hosts < VOTERS {
        return None;
    }

    let voter = &state.directory.voters().next()?.name;
    let message = format!(
        "only {voters} of the {hosts} hosts can vote, so the store does not survive the loss of {voter}; hint: \
         `trunkline cluster status` on {voter} shows why a host is a client. If its etcd cannot join, install the \
         voters' version of etcd on it and restart its daemon. To give one with a client token a vote \
         and the CA keys, run `trunkline cluster leave` on it, and then the command that \
         `trunkline cluster token --member` prints on {voter}"
    );
    Some(Finding::new(FindingCode::StoreNotRedundant, Subject::Host, voter, message))
}
