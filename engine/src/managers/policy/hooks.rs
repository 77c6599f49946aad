//! Implements [`Manager`] for network policy.

use crate::context::Context;
use crate::managers::Manager;
use crate::managers::policy::PolicyManager;
use crate::managers::policy::requires::mark_networks;
use crate::registry::change::Change;
use crate::registry::watch_scope::Subscription;
use crate::{Error, schema};

impl Manager for PolicyManager {
    fn subscription(&self) -> Option<Subscription> {
        Some(|_, network| network.is_none().then(|| schema::POLICY.to_owned()))
    }

    fn load(&self, cx: &Context) -> Result<(), Error> {
        self.source.load(cx)
    }

    fn on_changes(&self, _cx: &Context, changes: &[Change]) {
        changes.iter().for_each(|change| self.source.track(change));
    }

    fn after_sync(&self, cx: &Context) {
        repair_records(self, cx);
    }

    fn reconcile(&self, cx: &Context) {
        repair_records(self, cx);
    }
}

/// Restores lost policies, and marks the networks that were renamed or that an older version created.
fn repair_records(manager: &PolicyManager, cx: &Context) {
    let record = manager.source.record();
    if record.generation > 0
        && cx.records.outage().is_none()
        && let Err(error) = manager.source.restore(cx).and_then(|()| mark_networks(cx, &record.policies))
    {
        tracing::warn!(%error, "failed to repair the policy records; will retry");
    }
}
