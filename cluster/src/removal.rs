//! Removes a host from the cluster. This runs on a member, also for a host that leaves by itself.
//!
//! The order matters. A voter gives up its vote first, so that the store keeps its quorum. The host then loses its
//! access, and only after that does the engine delete the records of the host. The revocation does not depend on
//! the store, because a member can disable it.

use std::time::Duration;

use model::view::HostState;
use model::{ErrorCode, HostId};
use store::Txn;

use crate::control::{ClusterUpdate, Request};
use crate::error::{Error, Result};
use crate::node::{Node, Restart};
use crate::records::{self, Enrollment, Member};
use crate::system;
use crate::trust::signed::Signed;

/// Time limit for each step that waits for etcd.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for the current coordinator to remove a member, after which this host takes over.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for the engine to reconnect to the store after the members have restarted.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(45);
/// Time for a restarted etcd to serve requests again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);

/// Removes the host that `reference` names, and returns its ID and warnings.
pub(crate) fn remove(node: &Node, reference: &str, force: bool) -> Result<(HostId, Vec<String>)> {
    node.state().require_authority("remove")?;
    let state = node.load_roster().unwrap_or_else(|_| node.state());
    let views = node.engine()?.hosts();

    // A host chooses the name in the engine's records, so they count only if the roster has no such host.
    let enrolled = state.hosts().map(|host| (&host.id, &host.name)).collect();
    let (id, name) = match find(reference, enrolled, &state.host.id) {
        Err(error) if error.code == ErrorCode::HostNotFound => {
            find(reference, views.iter().map(|view| (&view.id, &view.name)).collect(), &state.host.id)?
        }
        found => found?,
    };

    if !force && views.iter().any(|view| view.id == *id && view.endpoints > 0 && view.status != HostState::Failed) {
        let fix = format!("run `trunkline cluster remove --force {reference}` to release their addresses");
        let hint = if views.iter().any(|view| view.id == *id && view.status == HostState::Alive) {
            format!("run `trunkline cluster leave` on that host, or {fix}")
        } else {
            format!("if it is powered off or was reinstalled, {fix}")
        };
        return Err(Error::new(
            ErrorCode::HostActive,
            format!("host {name} may have running containers; hint: {hint}"),
        ));
    }

    let mut warnings = match state.hosts().find(|host| host.id == *id) {
        Some(host) => remove_enrolled(node, host)?,
        None => {
            system::retry(RELEASE_TIMEOUT, || release(node, id, name))?;
            Vec::new()
        }
    };

    let enrollments: Vec<_> = state.roster.values().filter(|host| host.id == *id).collect();
    let hint = "hint: if it was lost or compromised, replace the CA as described in the cluster guide";
    if enrollments.iter().any(|host| state.directory.key_holders.contains(&host.serial)) {
        warnings.push(format!("host {name} has had the cluster's CA keys; {hint}"));
    } else if enrollments.is_empty() {
        warnings.push(format!("host {name} was not enrolled, so it is unknown whether it has had the CA keys; {hint}"));
    }
    Ok((id.clone(), warnings))
}

type Named<'h> = (&'h HostId, &'h String);

fn find<'h>(reference: &str, mut hosts: Vec<Named<'h>>, this: &HostId) -> Result<Named<'h>> {
    hosts.retain(|(id, name)| [id.as_str(), id.short(), name].contains(&reference));
    // A host's name could be the ID of a different host.
    if hosts.iter().any(|(id, _)| id.as_str() == reference) {
        hosts.retain(|(id, _)| id.as_str() == reference);
    }

    let is_this = hosts.iter().any(|(id, _)| *id == this);
    // After a recovery, a replacement can have the same name as the host that it replaces.
    hosts.retain(|(id, _)| *id != this);

    let (code, message) = match hosts[..] {
        [host] => return Ok(host),
        [] if is_this => (ErrorCode::HostActive, "is the local host; hint: run `trunkline cluster leave`"),
        [] => (ErrorCode::HostNotFound, "not found; hint: list hosts with `trunkline cluster status`"),
        _ => (ErrorCode::InvalidArgument, "is ambiguous; hint: use its ID from `trunkline cluster status`"),
    };
    Err(Error::new(code, format!("host {reference:?} {message}")))
}

/// Revokes a host's membership and access, releases its resources, and returns warnings.
pub(crate) fn remove_enrolled(node: &Node, host: &Enrollment) -> Result<Vec<String>> {
    // This host can lose its own membership along the way, if the cluster shrinks to a single voter.
    let authority = node.state().require_authority("remove")?.clone();

    // A learner also departs first if it can, because it might be promoted at any moment.
    if node.state().directory.member(host.serial).is_some() {
        let departure = depart(node, host);
        if node.state().directory.member(host.serial).is_some_and(|member| member.voter) {
            departure?;
        }
    }

    let revocation = Signed::new(Enrollment { revoked: true, ..host.clone() }, &authority)?;
    node.update(|state| {
        state.merge_host(revocation.clone());
        state.removals += 1;
    })?;
    let warnings = disconnect(node, &revocation);

    let released = system::retry(RELEASE_TIMEOUT, || release_revoked(node, &revocation));
    // After a failure, the agent releases the host as soon as the store works again.
    let _ = node.update(|state| {
        state.removals = state.removals.saturating_sub(1);
        state.must_purge |= released.is_err();
    });
    released.map_err(|error| {
        let name = &host.name;
        let hint = "this is retried until the store works; check `trunkline cluster status`";
        let message = format!("revoked the access of {name}, but failed to release its resources: {}", error.cause());
        Error::new(error.code, format!("{message}; hint: {hint}"))
    })?;

    tracing::info!(host = host.name, "removed a host from the cluster");
    Ok(warnings)
}

/// Writes a revocation to the store, and releases the host's resources.
fn release_revoked(node: &Node, revocation: &Signed<Enrollment>) -> Result<()> {
    // This fails the host's transactions that a member is still reviewing.
    node.store.commit(Txn::new().put(records::key(records::HOSTS, revocation.serial), revocation.to_bytes()))?;
    release(node, &revocation.id, &revocation.name)
}

/// Has the coordinator remove a member from etcd. The marker keeps it from being added again until it is revoked.
fn depart(node: &Node, host: &Enrollment) -> Result<()> {
    ensure_quorum_without(node, host)?;

    let lease = node.store.grant(STEP_TIMEOUT + RESTART_TIMEOUT).map_err(|error| no_quorum(error.into()))?;
    let marker = Txn::new().put_leased(records::key(records::DEPARTING, host.serial), "", lease);
    node.store.commit(marker.clone())?;
    if await_departure(node, host, COORDINATOR_TIMEOUT).is_ok() {
        return Ok(());
    }

    // The host may hold the lock, or have forged it. This host's coordinator adopts a lock with its serial number.
    let takeover = marker.put_leased(records::COORDINATOR, node.state().host.serial.to_string(), lease);
    let departure = match node.store.commit(takeover) {
        Ok(_) => await_departure(node, host, STEP_TIMEOUT - COORDINATOR_TIMEOUT),
        Err(error) => Err(error.into()),
    };
    if departure.is_err() {
        // If the revocation of the lease fails, it expires by itself.
        let _ = node.store.revoke(lease);
    }
    departure
}

/// Fails if `host` is a voter whose vote the store needs, because another voter is down.
fn ensure_quorum_without(node: &Node, host: &Enrollment) -> Result<()> {
    let state = node.state();
    let (target, others): (Vec<&Member>, Vec<_>) =
        state.directory.voters().partition(|voter| voter.serial == host.serial);
    if target.is_empty() {
        return Ok(());
    }

    let online = system::in_parallel(&others, |voter| node.admin.status(&state.endpoint(voter)).is_ok());
    let Some((Member { name, .. }, _)) = others.iter().zip(online).find(|(_, online)| !online) else { return Ok(()) };

    let hint = format!("start {name} again, or remove it first");
    Err(Error::state(format!(
        "the store would lose its quorum without {}, because {name} is down; hint: {hint}",
        host.name
    )))
}

/// Waits until the coordinator has removed `host` from etcd.
fn await_departure(node: &Node, host: &Enrollment, limit: Duration) -> Result<()> {
    system::retry(limit, || match node.state().directory.member(host.serial) {
        None => Ok(()),
        Some(_) => Err(Error::state(format!(
            "no other host took over the store from {}; hint: check `trunkline cluster status`",
            host.name
        ))),
    })
}

/// Has each member in turn close the connections of a revoked host. Returns a warning for each member that failed.
fn disconnect(node: &Node, revocation: &Signed<Enrollment>) -> Vec<String> {
    let state = node.state();
    let update =
        ClusterUpdate { directory: Some(state.directory.raw().clone()), revocation: Some(revocation.raw().clone()) };

    let mut warnings = Vec::new();
    for member in &state.directory.members {
        // A client needs the member's daemon, which also learns of the revocation from the store.
        if let Err(error) = deliver(node, member, update.clone())
            && state.directory.key_holders.contains(&revocation.serial)
        {
            let host = &revocation.name;
            let member = &member.name;
            let cause = error.cause();
            warnings
                .push(format!("{host} can still use the etcd on {member} until the daemon there is running: {cause}"));
        }
    }
    warnings
}

/// Applies `update` on `member`, which may be this host.
fn deliver(node: &Node, member: &Member, update: ClusterUpdate) -> Result<()> {
    if member.serial == node.state().host.serial {
        return apply(node, update);
    }
    node.member(member)?.call(&Request::Update(update), STEP_TIMEOUT)
}

/// Applies an update from another member. If it revokes a member, restarts etcd and waits until it has rejoined.
pub(crate) fn apply(node: &Node, update: ClusterUpdate) -> Result<()> {
    let is_revocation = update.revocation.is_some();
    node.apply_update(update)?;

    let state = node.state();
    if !is_revocation || state.revoked().len() <= state.enforced {
        return node.sync_etcd(Restart::Staggered);
    }
    node.sync_etcd(Restart::Now)?;

    // The revoked host is locked out even if etcd does not come back.
    let _ = system::retry(RESTART_TIMEOUT, || {
        if let Some(member) = node.state().own_member()
            && member.voter
        {
            node.admin.members(&state.endpoint(member))?;
        }
        Ok(())
    });
    Ok(())
}

/// Runs the ordinary host removal, which releases the host's addresses.
fn release(node: &Node, id: &HostId, name: &str) -> Result<()> {
    let engine = node.engine()?;
    engine::unregister_host(&*node.store, id)?;
    engine.release_host(id, name)?;
    Ok(())
}

/// Releases the removed hosts that still have records, after an interrupted removal or a recovery from a backup.
pub(crate) fn release_remaining(node: &Node) -> Result<()> {
    // A host that joins again is enrolled before it writes a record, so the roster must be read second.
    let owners = engine::record_owners(&*node.store)?;
    let state = node.load_roster()?;

    for old in state.roster.values() {
        if owners.contains(&old.id) && !state.hosts().any(|host| host.id == old.id) {
            release_revoked(node, old)?;
        }
    }
    Ok(())
}

fn no_quorum(error: Error) -> Error {
    Error::new(
        error.code,
        format!("{}; hint: `trunkline cluster status` shows how to restore the quorum", error.cause()),
    )
}
