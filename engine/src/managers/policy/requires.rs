//! Keeps versions that cannot enforce policies off the networks that have them, through [`Network::requires`].

use crate::context::Context;
use crate::managers::policy::PolicyManager;
use crate::registry::runtime_networks::{is_provisional, name_label};
use crate::schema::rewrite::rewritten;
use crate::{Error, schema};
use model::{ErrorCode, Network, NetworkId, Runtime};
use policy::Policy;
use store::Txn;

/// The maximum number of attempts when other hosts write a network's record concurrently.
const MAX_ATTEMPTS: usize = 16;

pub(super) fn is_marked(network: &Network) -> bool {
    network.requires.iter().any(|feature| feature == Network::POLICY)
}

pub(super) fn is_covered(policies: &[Policy], network: &Network) -> bool {
    policies.iter().any(|policy| policy.covers(network.name.as_str()))
}

impl PolicyManager {
    /// Fails if Docker has not reported the network's name yet, and that name could decide which policies apply.
    pub(super) fn require_final_name(&self, network: &Network) -> Result<(), Error> {
        let is_unnamed = is_provisional(network) && !network.labels.contains_key(&name_label(Runtime::Docker));
        if !is_unnamed || self.source.record().policies.iter().all(|policy| policy.covers(network.name.as_str())) {
            return Ok(());
        }
        let message = "cannot select the network's policies, because Docker has not reported its name; hint: try \
                       again, check the docker_socket setting, or recreate the network with -o name=NAME";
        Err(Error::Conflict(ErrorCode::Busy, message.into()))
    }

    /// Marks a network that is about to be written to the store for the first time, if a policy applies to it.
    pub(crate) fn mark_new_network(&self, cx: &Context, network: &mut Network) {
        self.source.review_networks();
        if is_covered(self.source.compiled(cx).policies(), network) {
            set_mark(network, true);
            cx.registry.lock().networks.get_mut(&network.id).into_iter().for_each(|known| set_mark(known, true));
        }
    }

    /// Marks the networks that were renamed, or that an older version created.
    pub(super) fn repair_marks(&self, cx: &Context) -> Result<(), Error> {
        let compiled = self.source.compiled(cx);
        if compiled.is_empty() || due_networks(cx, compiled.policies(), true).is_empty() {
            return Ok(());
        }
        // The watch can report that a mark was removed before it reports that the policy was.
        self.source.refresh(cx)?;
        mark_networks(cx, self.source.compiled(cx).policies())
    }
}

/// Marks the networks to which `policies` apply.
pub(super) fn mark_networks(cx: &Context, policies: &[Policy]) -> Result<(), Error> {
    update_marks(cx, policies, true)
}

/// Removes the mark from the networks to which `policies` do not apply.
pub(super) fn unmark_networks(cx: &Context, policies: &[Policy]) -> Result<(), Error> {
    update_marks(cx, policies, false)
}

fn due_networks(cx: &Context, policies: &[Policy], mark: bool) -> Vec<NetworkId> {
    let is_due = |network: &&Network| is_marked(network) != mark && is_covered(policies, network) == mark;
    cx.registry.lock().ready_networks().filter(is_due).map(|network| network.id.clone()).collect()
}

fn update_marks(cx: &Context, policies: &[Policy], mark: bool) -> Result<(), Error> {
    due_networks(cx, policies, mark).iter().try_for_each(|network| {
        let mut attempts = (0..MAX_ATTEMPTS).map(|_| write_mark(cx, network, mark));
        let result = attempts.find(|result| !result.as_ref().is_err_and(|error| error.conflicting_key().is_some()));
        result.unwrap_or_else(|| write_mark(cx, network, mark))
    })
}

fn write_mark(cx: &Context, id: &NetworkId, mark: bool) -> Result<(), Error> {
    let failed = |error| {
        cx.records.report_failure(&error);
        Error::store("update network", id.short())(error)
    };
    let Some(entry) = cx.store.get(&schema::network_key(id)).map_err(failed)? else { return Ok(()) };
    let mut network: Network = schema::read(&entry.key, &entry.value)?;
    if is_marked(&network) != mark && !network.in_delete {
        set_mark(&mut network, mark);
        let txn = Txn::new().unchanged(entry.key.clone(), entry.revision);
        cx.store.commit(txn.put(entry.key, rewritten(&entry.value, &network))).map_err(failed)?;
    }
    cx.registry.lock().networks.get_mut(id).into_iter().for_each(|known| set_mark(known, mark));
    Ok(())
}

fn set_mark(network: &mut Network, mark: bool) {
    network.requires.retain(|feature| feature != Network::POLICY);
    network.requires.extend(mark.then(|| Network::POLICY.to_owned()));
}
