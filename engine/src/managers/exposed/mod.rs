//! Connects the endpoints of `trunkline expose` to the host's ports. [`plan::exposed`] shows the path.
//!
//! The namespace exists while it has an endpoint or is about to get one. It is created first and removed last, so its
//! file also tells a new daemon that there may be something to clean up.

mod layout;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kernel::{KernelEvent, Netns, SandboxPath, flows};
use model::view::Finding;
use model::{Attachment, Container, Endpoint, FindingCode, Network, Subject};
use parking_lot::Mutex;
use plan::exposed::{HOST_LINK, TAG};
use plan::nft::exposed::{self as tables, ExposedRules};
use plan::{LinkTag, Op};

use self::layout::Layout;
use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::namespaces;
use crate::managers::{Manager, Repair};
use crate::nftables::Owner;
use crate::registry::change::Change;
use crate::{Error, findings};

/// How long a runtime may take from asking for a container's address to attaching it.
const JOIN_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct ExposedManager {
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
        self.state.lock().converge(cx).map_err(failed)
    }

    /// Audits retry after a failure, and `check` reports it.
    fn refresh(&self, cx: &Context) {
        if let Err(error) = self.converge(cx) {
            tracing::debug!(%error, "failed to update the exposed addresses; will retry");
        }
    }
}

impl State {
    fn converge(&mut self, cx: &Context) -> Result<(), kernel::Error> {
        let Some(namespace) = self.namespace.clone() else { return Ok(()) };
        if !cx.kernel.sandbox_exists(&namespace)? {
            return self.remove(cx, &namespace);
        }
        let Some(layout) = Layout::read(cx, &namespace)? else {
            // The endpoints are unknown until the shared store has been read.
            let may_be_needed = self.attaches > 0 || cx.registry.lock().sync.first_pending();
            return if may_be_needed { Ok(()) } else { self.remove(cx, &namespace) };
        };

        // The tables also close ports, which must not depend on the other steps.
        let installed = self.install_tables(cx, &layout);
        layout.connect(cx).and(installed)
    }

    fn install_tables(&mut self, cx: &Context, layout: &Layout) -> Result<(), kernel::Error> {
        let rules = layout.rules(cx)?;
        let previous = self.rules.take();
        let on_host = cx.nftables.set(&Owner::Host, &Netns::Host, tables::host(&rules));
        let was_missing = cx.nftables.set(&Owner::Exposed, &layout.netns(), tables::inner(&rules))?;

        // NAT sees only a flow's first packet, and UDP flows may never end.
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

impl Manager for ExposedManager {
    fn recover(&self, cx: &Context) -> Result<(), Error> {
        let path = namespaces::exposed_path(cx);
        let recorded = cx.registry.lock().endpoints.values().find(|it| it.exposed.is_some()).cloned();
        // If the namespace was deleted, the host still has its rules.
        let id = cx.kernel.namespace(&path).ok().or(recorded.map(|endpoint| endpoint.attachment.namespace));
        let Some(id) = id else { return Ok(()) };

        let namespace = SandboxPath { path, id };
        if let Err(error) = delete_unrecorded_links(cx, &namespace) {
            tracing::debug!(%error, "failed to look for exposed addresses without a record");
        }
        self.state.lock().namespace = Some(namespace);
        Ok(())
    }

    fn activate(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if endpoint.exposed.is_none() {
            return Ok(());
        }
        self.converge(cx)
    }

    fn on_attached(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) {
        self.on_changes(cx, &[Change::LocalEndpoint(endpoint.id.clone())]);
    }

    fn teardown(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if endpoint.exposed.is_some() {
            self.refresh(cx);
        }
        Ok(())
    }

    /// Follows the addresses of the other containers on the network.
    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        if !changes.iter().any(|change| matches!(change, Change::LocalEndpoint(_))) {
            return;
        }
        let mut state = self.state.lock();
        let State { namespace: Some(namespace), rules: Some(rules), .. } = &mut *state else { return };
        let siblings = layout::siblings(cx, namespace);
        if siblings == rules.siblings {
            return;
        }

        rules.siblings = siblings;
        if let Err(error) = cx.nftables.set(&Owner::Exposed, &Netns::Sandbox(namespace.clone()), tables::inner(rules)) {
            tracing::debug!(%error, "failed to update the table of the exposed addresses; will retry");
        }
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        let is_affected = match event {
            KernelEvent::AddressesChanged | KernelEvent::RoutingRulesChanged => true,
            KernelEvent::LinkChanged(link) => link.has_tag(TAG),
            KernelEvent::LinkGone { name, .. } => name == HOST_LINK,
            KernelEvent::SandboxChanged(id) => {
                cx.registry.lock().endpoints.inside(id).iter().any(|endpoint| endpoint.exposed.is_some())
            }
            _ => false,
        };
        if is_affected {
            self.refresh(cx);
        }
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        cx.nftables.repair(&Owner::Exposed);
        self.refresh(cx);
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let state = self.state.lock();
        let Some(namespace) = state.namespace.as_ref().filter(|_| state.attaches == 0) else { return Ok(Vec::new()) };
        let Some(layout) = Layout::read(cx, namespace).map_err(failed)? else { return Ok(Vec::new()) };

        let problems = cx.nftables.check(&Owner::Exposed);
        let mut found = Vec::from_iter(problems.into_iter().map(|it| it.into_finding(Subject::Link, HOST_LINK)));
        let change = match layout.drift(cx) {
            Ok((ops, _)) if !ops.is_empty() => findings::changes(&ops),
            Ok((_, filters)) if !filters.is_empty() => "its redirect to the parent interface is missing".to_owned(),
            Err(error) if !error.is_namespace_gone() => return Err(failed(error)),
            _ => return Ok(found),
        };
        let message = format!("exposed services are cut off from the host: {change}; hint: {AUTO_REPAIR_HINT}");
        found.push(Finding::new(FindingCode::ConfigurationDrift, Subject::Link, HOST_LINK, message));
        Ok(found)
    }
}

/// Deletes the interfaces that a lost or restored store has left behind. They have the MAC addresses that their
/// services are about to get again.
fn delete_unrecorded_links(cx: &Context, namespace: &SandboxPath) -> Result<(), kernel::Error> {
    let netns = Netns::Sandbox(namespace.clone());
    for link in cx.kernel.observe(&netns, None)? {
        let tag = LinkTag(link.info.group);
        let registry = cx.registry.lock();
        let is_known = registry.endpoints.inside(&namespace.id).iter().any(|it| LinkTag::of(it.id.as_str()) == tag);
        let is_unrecorded = !is_known && !registry.sync.first_pending();
        drop(registry);

        if is_unrecorded && link.info.lower_elsewhere && tag != TAG {
            cx.kernel.apply(&netns, tag, &[Op::DelLink])?;
        }
    }
    Ok(())
}
