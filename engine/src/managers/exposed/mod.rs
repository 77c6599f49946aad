//! Connects the endpoints of `trunkline expose` to the host's ports. [`plan::exposed`] shows the path.
//!
//! The namespace exists while it has an endpoint or is about to get one. It is created first and removed last, so its
//! file also tells a new daemon that there may be something to clean up.

mod hooks;
mod layout;
mod siblings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::{Netns, SandboxPath, flows};
use model::{Attachment, Container};
use parking_lot::Mutex;
use plan::Op;
use plan::exposed::TAG;
use plan::nft::exposed::{self as tables, ExposedRules, Siblings};

use self::layout::Layout;
use crate::Error;
use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::host_access::HostAccessManager;
use crate::nftables::Owner;

/// How long a runtime may take from asking for a container's address to attaching it.
const JOIN_TIME: Duration = Duration::from_secs(5);

pub(crate) struct ExposedManager {
    host_access: Arc<HostAccessManager>,
    /// Held while the kernel is read and changed. Taken before the registry lock.
    state: Mutex<State>,
    /// When each container's runtime took over its address, by the container's ID.
    joining: Mutex<BTreeMap<String, Instant>>,
}

#[derive(Default)]
struct State {
    namespace: Option<SandboxPath>,
    /// The number of attaches that need the namespace, but may have no endpoint yet.
    attaches: usize,
    /// The contents of the tables, once they are installed.
    rules: Option<ExposedRules>,
}

fn failed(error: kernel::Error) -> Error {
    Error::kernel("connect", "the exposed addresses to the host")(error)
}

impl ExposedManager {
    pub(crate) fn new(host_access: Arc<HostAccessManager>) -> Self {
        Self { host_access, state: Mutex::default(), joining: Mutex::default() }
    }

    /// Calls `attach` with the namespace, which stays at least until it returns.
    pub(crate) fn with_namespace(
        &self,
        cx: &Context,
        attach: impl FnOnce(Attachment) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let path = namespaces::exposed_path(cx);
        let mut state = self.state.lock();
        let forwards = true;
        let id = cx.kernel.create_namespace(&path, forwards).map_err(failed)?;
        state.namespace = Some(SandboxPath { path: path.clone(), id: id.clone() });
        state.attaches += 1;
        drop(state);

        let result = attach(Attachment { path, namespace: id, process: None, sandbox: None });
        self.state.lock().attaches -= 1;
        if result.is_err() {
            self.refresh(cx);
        }
        result
    }

    /// Keeps `container` from being exposed again while its runtime attaches it.
    pub(crate) fn expect_joining(&self, container: &Container) {
        if let Some(id) = &container.id {
            self.joining.lock().insert(id.to_string(), Instant::now());
        }
    }

    /// Returns the IDs of the containers that were just passed to [`Self::expect_joining`].
    pub(crate) fn joining_containers(&self) -> BTreeSet<String> {
        let mut joining = self.joining.lock();
        joining.retain(|_, since| since.elapsed() < JOIN_TIME);
        joining.keys().cloned().collect()
    }

    /// Makes the namespace and the host match the exposed endpoints.
    pub(crate) fn converge(&self, cx: &Context) -> Result<(), Error> {
        self.state.lock().converge(cx, &self.host_access).map_err(failed)
    }

    /// Returns the contents of the installed tables.
    pub(crate) fn rules(&self) -> Option<ExposedRules> {
        self.state.lock().rules.clone()
    }

    /// Updates the rules and neighbor entries for the host's containers on the same parent. Audits retry after a
    /// failure.
    fn follow_siblings(&self, cx: &Context) {
        let mut state = self.state.lock();
        let State { namespace: Some(namespace), rules: Some(rules), .. } = &mut *state else { return };
        let siblings = siblings::list(cx, &self.host_access, namespace);
        if siblings == rules.siblings {
            return;
        }

        rules.siblings = siblings;
        let pinned = siblings::pin(cx, namespace, &rules.siblings);
        let installed = cx.nftables.set(&Owner::Exposed, &Netns::Sandbox(namespace.clone()), tables::inner(rules));
        if let Err(error) = pinned.and(installed) {
            tracing::debug!(%error, "failed to update the neighbors of the exposed addresses; will retry");
        }
    }

    /// Calls [`Self::converge`], and only logs a failure, because audits retry and `check` reports it.
    fn refresh(&self, cx: &Context) {
        if let Err(error) = self.converge(cx) {
            tracing::debug!(%error, "failed to update the exposed addresses; will retry");
        }
    }
}

impl State {
    fn converge(&mut self, cx: &Context, host_access: &HostAccessManager) -> Result<(), kernel::Error> {
        let Some(namespace) = self.namespace.clone() else { return Ok(()) };
        if !cx.kernel.sandbox_exists(&namespace)? {
            return self.remove(cx, &namespace);
        }
        let Some(layout) = Layout::read(cx, &namespace)? else {
            // The endpoints are unknown until the shared store has been read.
            let may_be_needed = self.attaches > 0 || cx.registry.lock().sync.first_pending();
            return if may_be_needed { Ok(()) } else { self.remove(cx, &namespace) };
        };

        let siblings = siblings::list(cx, host_access, &namespace);
        let mut pinned = siblings::pin(cx, &namespace, &siblings);
        if pinned.is_err() {
            // Another thread may have just detached one of the interfaces.
            pinned = siblings::pin(cx, &namespace, &siblings);
        }

        // The tables also remove the forwards that are no longer wanted. A failure in another step must not leave those
        // open, so run all steps before returning the first error.
        let installed = self.install_tables(cx, &layout, siblings);
        layout.connect(cx).and(installed).and(pinned)
    }

    fn install_tables(&mut self, cx: &Context, layout: &Layout, siblings: Siblings) -> Result<(), kernel::Error> {
        let mut rules = layout.rules(cx, siblings)?;
        let known = self.rules.as_ref().map(|rules| rules.host_addresses.clone()).unwrap_or_default();
        // The host can lose its address for a while, as when its switch restarts, and usually gets the same one back.
        // Removing the translations would break open connections, so keep the last known address.
        if plan::exposed::awaits_address(&known, &rules.host_addresses, &layout.subnets()) {
            if known.is_empty() {
                // The daemon has just started, so only the kernel's tables still have that address. Leave them
                // unchanged.
                return Ok(());
            }
            rules.host_addresses = known;
        }

        let previous = self.rules.take();
        let on_host = cx.nftables.set(&Owner::Host, &Netns::Host, tables::host(&rules));
        let was_missing = cx.nftables.set(&Owner::Exposed, &layout.netns(), tables::inner(&rules))?;

        // NAT rules apply only to a flow's first packet, so a busy UDP flow would keep its old destination
        // indefinitely. After a change, delete the flows that no longer match the rules.
        let is_same = |old: ExposedRules| old.forwards == rules.forwards && old.host_addresses == rules.host_addresses;
        if was_missing || !previous.is_some_and(is_same) {
            cx.kernel.delete_flows(&layout.netns(), &|flow| flows::bypasses_forwards(flow, &rules))?;
        }
        self.rules = Some(rules);
        on_host.map(drop)
    }

    fn remove(&mut self, cx: &Context, namespace: &SandboxPath) -> Result<(), kernel::Error> {
        cx.kernel.apply(&Netns::Host, TAG, &[Op::DelLink])?;
        cx.nftables.set(&Owner::Host, &Netns::Host, tables::host(&ExposedRules::default()).unneeded())?;
        let ops = plan::exposed::host_routing(None, &cx.kernel.routing_rules(&Netns::Host)?);
        cx.kernel.apply(&Netns::Host, TAG, &ops)?;

        cx.nftables.forget(&Owner::Exposed);
        cx.kernel.remove_namespace(&namespace.path)?;
        self.namespace = None;
        self.rules = None;
        Ok(())
    }
}
