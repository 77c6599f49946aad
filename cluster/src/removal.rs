//! Removes a host from the cluster. This runs on a member, also for a host that leaves by itself.
//!
//! The order matters. A voter gives up its vote first, so that the store keeps its quorum. The host then loses its
//! access, and only after that does the engine replace the keys that the host knew.

use crate::control::{News, Request};
use crate::error::{Error, Result};
use crate::node::{Node, Restart};
use crate::records::{self, Enrollment, Member};
use crate::system::{in_parallel, retry};
use crate::trust::signed::Signed;
use model::view::{HostState, HostView};
use model::{ErrorCode, HostId};
use std::time::Duration;
use store::Txn;

/// Time limit for each step that waits for etcd.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for a restarted etcd to serve requests again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);

/// Removes the host that `reference` names, and returns warnings.
pub(crate) fn remove(node: &Node, reference: &str, force: bool) -> Result<Vec<String>> {
    node.state().require_authority("remove")?;
    let state = node.load_roster().map_err(no_quorum)?;
    let views = node.engine()?.0.hosts();
    // A host that the engine still lists may be left over from a removal that was interrupted.
    let known = state.hosts().map(|host| (&host.id, &host.name)).chain(views.iter().map(|view| (&view.id, &view.name)));
    let id = find(reference, known.collect(), &state.host.id)?;
    let is_in_use = |view: &&HostView| view.id == id && view.endpoints > 0 && view.status != HostState::Failed;
    if let Some(HostView { name, .. }) = views.iter().find(is_in_use).filter(|_| !force) {
        let hint = "run `trunkline cluster leave` on that host, or use --force to release their addresses";
        return Err(Error::new(
            ErrorCode::HostActive,
            format!("host {name} may have running containers; hint: {hint}"),
        ));
    }
    let Some(host) = state.hosts().find(|host| host.id == id) else { return release(node, &id).map(|()| Vec::new()) };
    let mut warnings = expel(node, host)?;
    if state.directory.member(host.serial).is_some() {
        let hint = "if it was lost or compromised, replace the CA as described in the cluster guide";
        warnings.push(format!("host {} had the cluster's CA keys; hint: {hint}", host.name));
    }
    Ok(warnings)
}

fn find(reference: &str, mut hosts: Vec<(&HostId, &String)>, this: &HostId) -> Result<HostId> {
    hosts.retain(|(id, name)| [id.as_str(), id.short(), name].contains(&reference));
    let is_this = hosts.iter().any(|(id, _)| *id == this);
    // After a recovery, a replacement can have the same name as the host that it replaces.
    let mut others: Vec<&HostId> = hosts.into_iter().map(|(id, _)| id).filter(|id| *id != this).collect();
    others.sort();
    others.dedup();
    let (code, message) = match others[..] {
        [id] => return Ok(id.clone()),
        [] if is_this => (ErrorCode::HostActive, "is the local host; hint: run `trunkline cluster leave`"),
        [] => (ErrorCode::HostNotFound, "not found; hint: list hosts with `trunkline cluster status`"),
        _ => (ErrorCode::InvalidArgument, "is ambiguous; hint: use its ID from `trunkline cluster status`"),
    };
    Err(Error::new(code, format!("host {reference:?} {message}")))
}

/// Takes away a host's membership and access, releases its resources, and returns warnings.
pub(crate) fn expel(node: &Node, host: &Enrollment) -> Result<Vec<String>> {
    // This host can lose its own membership along the way, if the cluster shrinks to a single voter.
    let authority = node.state().require_authority("remove")?.clone();
    ensure_quorum_without(node, host)?;
    let lease = node.store.grant(STEP_TIMEOUT).map_err(|error| no_quorum(error.into()))?;
    let revoked = || {
        node.store.commit(Txn::new().put_leased(records::key(records::DEPARTING, host.serial), "", lease))?;
        await_departure(node, host)?;
        let revocation = Signed::new(Enrollment { revoked: true, ..host.clone() }, &authority)?;
        let txn = || Txn::new().put(records::key(records::HOSTS, host.serial), revocation.to_bytes());
        retry(STEP_TIMEOUT, || Ok(node.store.commit(txn())?))?;
        node.update(|state| state.merge_host(revocation.clone())).map(|()| revocation)
    };
    let revocation = revoked();
    // If this fails, the lease expires by itself.
    let _ = node.store.revoke(lease);
    let warnings = disconnect(node, &revocation?);
    release(node, &host.id)?;
    tracing::info!(host = host.name, "removed a host from the cluster");
    Ok(warnings)
}

/// Fails if `host` is a voter whose vote the store needs, because another voter is down.
fn ensure_quorum_without(node: &Node, host: &Enrollment) -> Result<()> {
    let state = node.state();
    let (target, others): (Vec<&Member>, Vec<_>) =
        state.directory.voters().partition(|voter| voter.serial == host.serial);
    if target.is_empty() {
        return Ok(());
    }
    let online = in_parallel(&others, |voter| node.admin.status(&voter.endpoint()).is_ok());
    let Some((Member { name, .. }, _)) = others.iter().zip(online).find(|(_, online)| !online) else { return Ok(()) };
    let hint = format!("start {name} again, or remove it first");
    Err(Error::state(format!(
        "the store would lose its quorum without {}, because {name} is down; hint: {hint}",
        host.name
    )))
}

/// Waits until the coordinator has removed `host` from etcd.
fn await_departure(node: &Node, host: &Enrollment) -> Result<()> {
    retry(STEP_TIMEOUT, || match node.state().directory.member(host.serial) {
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
    let news = News { directory: Some(state.directory.raw().clone()), revocation: Some(revocation.raw().clone()) };
    let deliver = |member: &Member| match member.serial == state.host.serial {
        true => apply(node, news.clone()),
        false => node.remote(&member.id, member.address)?.call(&Request::Update(news.clone()), STEP_TIMEOUT),
    };
    let warning = |member: &Member| {
        let error = deliver(member).err()?;
        let (host, member, cause) = (&revocation.name, &member.name, error.cause());
        Some(format!("{host} can still use the etcd on {member} until the daemon there is running: {cause}"))
    };
    state.directory.members.iter().filter_map(warning).collect()
}

/// Applies news from another member. After a revocation, restarts etcd and waits until it has rejoined the others.
pub(crate) fn apply(node: &Node, news: News) -> Result<()> {
    let is_revocation = news.revocation.is_some();
    node.learn(news)?;
    node.sync_etcd(if is_revocation { Restart::Now } else { Restart::Staggered })?;
    if is_revocation {
        let is_back = || match node.state().seat().filter(|seat| seat.voter).map(Member::endpoint) {
            Some(server) => Ok(node.admin.members(&server).map(drop)?),
            None => Ok(()),
        };
        // The revoked host is locked out even if etcd does not come back.
        let _ = retry(RESTART_TIMEOUT, is_back);
    }
    Ok(())
}

/// Runs the ordinary host removal, which releases the host's addresses and rotates the gossip key.
fn release(node: &Node, id: &HostId) -> Result<()> {
    retry(STEP_TIMEOUT, || {
        let (engine, forget) = node.engine()?;
        engine::transfer::expire_host(&*node.store, id)?;
        match engine.force_remove_host(id.as_str()) {
            Ok(host) => forget(&host.name),
            // The host never finished joining.
            Err(error) if error.code() == ErrorCode::HostNotFound => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    })
}

fn no_quorum(error: Error) -> Error {
    Error::new(
        error.code,
        format!("{}; hint: `trunkline cluster status` shows how to restore the quorum", error.cause()),
    )
}
