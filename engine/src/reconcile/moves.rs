//! Completes the moves of networks to other parents, which [`crate::networks::relocate`] begins.

use model::update::NetworkUpdated;

use crate::Error;
use crate::context::Context;
use crate::managers::set::Managers;
use crate::networks::relocate;
use crate::reconcile::{audit, repair};

/// Moves a network to the interface `parent` on this host. With `dry_run`, only validates and reports the change.
pub(crate) fn move_network(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    parent: &str,
    dry_run: bool,
) -> Result<NetworkUpdated, Error> {
    let network = cx.registry.lock().network(reference)?.clone();
    let changes = Vec::from_iter(relocate::begin(cx, &network, parent, dry_run)?);
    let mut warnings = Vec::new();
    if dry_run || changes.is_empty() {
        return Ok(NetworkUpdated { id: network.id, changes, warnings });
    }

    let cleared = relocate::clear_former_parents(cx, &network.id);
    // The listener's interface would keep the old NIC from joining a bridge or a bond.
    if let Some(old) = &network.parent {
        managers.probe.close_unused_listener(cx, old);
    }
    repair::reconcile_all(cx, managers);
    // That skips a locked endpoint, and the thread that handles kernel events locks each one that loses its interface.
    repair::reconcile_endpoints_when_free(cx, managers, &network.id);
    if let Err(error) = cleared.and_then(|()| audit::collect_parents(cx, false)) {
        warnings.push(format!("the move is incomplete: {error}; hint: the daemon keeps trying"));
    }
    Ok(NetworkUpdated { id: network.id, changes, warnings })
}

/// Continues the moves that have not ended yet. Failures are logged.
pub(super) fn resume(cx: &Context) {
    // `check` reports a record that cannot be read.
    for network in relocate::unfinished(cx).unwrap_or_default() {
        if let Err(error) = relocate::clear_former_parents(cx, &network) {
            tracing::warn!(network = network.short(), %error, "failed to move a network to its new parent; will retry");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};
    use std::thread::{self, ThreadId};
    use std::time::Duration;

    use crate::context::Context;
    use crate::managers::Manager;
    use crate::testing::test_host::TestHost;

    /// Pauses the repair of a moved network, so that another thread can lock an endpoint first.
    struct PausedRepair(Barrier, ThreadId);

    impl Manager for PausedRepair {
        fn reconcile(&self, cx: &Context) {
            if cx.threads.is_stopping() && thread::current().id() == self.1 {
                self.0.wait();
                self.0.wait();
            }
        }
    }

    #[test]
    fn move_waits_for_an_endpoint_that_another_thread_has_locked() {
        let mut host = TestHost::new();
        let pause = Arc::new(PausedRepair(Barrier::new(2), thread::current().id()));
        host.add_manager(pause.clone());
        host.kernel.add_physical("eth1");
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach(&network, "one");
        // No background thread may recreate the interface in the move's place.
        host.engine.stop();

        thread::scope(|scope| {
            scope.spawn(|| {
                pause.0.wait();
                let _guard = host.engine.cx.locks.endpoint(&endpoint.id);
                pause.0.wait();
                thread::sleep(Duration::from_millis(200));
            });
            host.engine.move_network("n", "eth1", false).unwrap();
            assert_eq!(host.addresses(&endpoint), ["10.9.0.2/24"]);
        });
    }
}
