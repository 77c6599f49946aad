//! Explains how to repair the cluster after hosts have changed their addresses.
//!
//! The repair is never automatic. A host that has moved cannot know whether the old voters still run elsewhere.

use std::net::{IpAddr, UdpSocket};

use model::view::{Finding, HostState};
use model::{FindingCode, Subject};

use crate::node::Node;
use crate::records::Member;
use crate::redundancy;
use crate::state::State;

/// Reports a member that now has another address than the one that its etcd needs.
pub(crate) fn of_member(node: &Node, state: &State, member: &Member) -> Option<Finding> {
    let current = current_address(node, state, member).filter(|current| *current != member.address)?;
    let Member { name, address, .. } = member;

    let fix = match state.directory.voters().find(|voter| *voter != member) {
        Some(voter) if node.store.health().reachable => format!(
            "run `trunkline cluster leave` on {name}, and then the command that `trunkline cluster token --member` \
             prints on {}",
            voter.name
        ),
        _ => move_cluster(state)?,
    };
    let problem = format!("the address of {name} changed from {address} to {current}, so its etcd cannot run");
    let message = format!("{problem}; hint: restore the old address, or {fix}");
    Some(Finding::new(FindingCode::HostAddressChanged, Subject::Host, name, message))
}

fn current_address(node: &Node, state: &State, member: &Member) -> Option<IpAddr> {
    if member.serial == state.host.serial {
        let (advertised, _) = node.addresses().ok()?;
        let has_old_address = UdpSocket::bind((state.address_of(member), 0)).is_ok();
        return Some(if has_old_address { member.address } else { advertised });
    }

    let engine = node.engine().ok()?;
    let host = engine.cached_hosts().into_iter().find(|host| host.id == member.id)?;
    if host.status == HostState::Alive && node.store.health().reachable { host.vtep } else { None }
}

/// Reports that this host is a client that has not reached the store since its address changed.
pub(crate) fn of_client(node: &Node, state: &State) -> Option<Finding> {
    let old = state.announced?;
    let (current, _) = node.addresses().ok()?;
    if current == old || state.host.revoked || state.own_member().is_some() || node.store.health().reachable {
        return None;
    }

    let name = &state.host.name;
    let problem = format!("the address of {name} changed from {old} to {current}, and it no longer reaches the store");
    let message = format!("{problem}; hint: check its route to the voters, or {}", move_cluster(state)?);
    Some(Finding::new(FindingCode::HostAddressChanged, Subject::Host, name, message))
}

fn move_cluster(state: &State) -> Option<String> {
    let place = redundancy::recovery_place(state)?;
    Some(format!(
        "if most voters have moved, run `trunkline cluster recover` once on {place}, and then on each other host the \
         command that `trunkline cluster token` prints on the recovered one"
    ))
}
