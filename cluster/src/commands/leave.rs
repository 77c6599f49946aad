//! Prepares `leave`, by having another member remove this host.

use std::time::Duration;

use model::ErrorCode;
use store::Txn;

use crate::commands::Cluster;
use crate::control::{Request, client};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::records;
use crate::state::Phase;

/// Time for another member to take over from this host and to revoke its access.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns warnings.
pub(super) fn leave(cluster: &Cluster, node: &Node, force: bool) -> Result<Vec<String>> {
    let state = node.state();
    // Only a member knows all hosts.
    let was_last = state.own_member().is_some() && state.other_members().is_empty() && state.hosts().count() == 1;
    // A clone has the certificate of the original, which must not be revoked.
    let is_clone = engine::transfer::host_id(&*cluster.local)? != state.host.id;

    let mut warnings = Vec::new();
    if !was_last && !is_clone && !state.host.revoked {
        match request_removal(node) {
            Ok(remote) => warnings = remote,
            Err(error) if error.code == ErrorCode::HostRemoved => {}
            Err(error) if force => warnings.push(format!(
                "the cluster still lists this host: {}; hint: run `trunkline cluster remove --force {}` on a member",
                error.cause(),
                state.host.name
            )),
            Err(error) => {
                node.set_detached(false)?;
                let hint = model::split_hint(&error.message).1.map(|hint| format!("{hint}, or ")).unwrap_or_default();
                let message = format!("failed to leave: {}; hint: {hint}use --force to leave anyway", error.cause());
                return Err(Error::new(error.code, message));
            }
        }
    }

    if !was_last && node.engine()?.cached_hosts().iter().any(|host| host.this && host.endpoints > 0) {
        let warning = "this host's overlays no longer reach the other hosts, and its containers keep their addresses, \
                       which the cluster may now assign to others";
        warnings.push(warning.into());
    }

    node.finish(|state| state.phase = Phase::Leaving { was_last })?;
    Ok(warnings)
}

fn request_removal(node: &Node) -> Result<Vec<String>> {
    let state = node.state();
    if state.authority.is_some()
        && let Ok(Some(lock)) = node.store.get(records::COORDINATOR)
        && lock.value == state.host.serial.to_string().as_bytes()
    {
        // Another member can then coordinate without waiting for the lease to expire.
        let _ = node.store.commit(Txn::new().unchanged(lock.key.clone(), lock.revision).delete(lock.key));
    }

    // A host that saw its own removal in the store would detach its containers.
    node.set_detached(true)?;
    client::first_response(&state.other_members(), |member| node.member(member)?.call(&Request::Leave, REMOVAL_TIMEOUT))
}
