//! Puts the DNS server in front of Docker's resolver, because a plugin cannot choose a container's DNS servers.
//!
//! Each container that needs it gets a table and a listener. Lookups work without them, so a failure never rejects an
//! attach. See docs/decisions/names.md.

use crate::context::Context;
use crate::findings::endpoint_finding;
use crate::managers::dns::{DnsManager, is_internal};
use crate::nftables::Owner;
use crate::persist::find_handoff;
use kernel::{Netns, SandboxPath};
use model::dns::{DOCKER_RESOLVER, DnsListener, HEARTBEAT_INTERVAL, REDIRECT_PORT, Redirect};
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, Handoff, NamespaceId, Network};
use plan::nft::{Table, docker_dns};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long to poll for a container's namespace. A later one is found when the interface moves into it.
const POLL_TIME: Duration = Duration::from_secs(30);

/// The Docker endpoints whose containers' lookups are redirected, or are about to be.
#[derive(Default)]
pub(super) struct Redirects {
    sandboxes: BTreeMap<EndpointId, SandboxPath>,
    /// The endpoints for the background thread, each with the time at which it gives up.
    pending: BTreeMap<EndpointId, Instant>,
}

/// Returns what an endpoint adds to its container's lookups. On an internal network, Docker does not report `--dns`,
/// which the lease must not override.
pub(super) fn redirect_of(network: &Network, handoff: &Handoff) -> Redirect {
    let lease = network.settings.dhcp && !handoff.has_dns_servers && !is_internal(network);
    Redirect { names: network.settings.dns, lease }
}

impl DnsManager {
    /// Redirects a container's lookups before its process starts.
    ///
    /// Before version 28, Docker creates the namespace later and does not call the plugin again. The background thread
    /// then sets up the redirect while Docker sets up its resolver and the interfaces.
    pub(crate) fn redirect_on_join(&self, cx: &Context, id: &EndpointId) {
        if !self.sync_redirect(cx, id) {
            self.schedule_redirects([id.clone()]);
        } else if self.redirected_sandbox(id).is_some() {
            self.await_confirmation(cx.changes.cursor());
        }
    }

    pub(super) fn schedule_redirects(&self, ids: impl IntoIterator<Item = EndpointId>) {
        let deadline = Instant::now() + POLL_TIME;
        self.redirects.lock().pending.extend(ids.into_iter().map(|id| (id, deadline)));
        self.scheduled.notify_all();
    }

    /// Sets up the scheduled redirects until shutdown.
    pub(super) fn run_scheduled_redirects(&self, cx: &Context) {
        let is_idle = |redirects: &mut Redirects| redirects.pending.is_empty() && !cx.threads.is_stopping();
        while !cx.threads.is_stopping() {
            let mut redirects = self.redirects.lock();
            self.scheduled.wait_while(&mut redirects, is_idle);
            let mut pending = std::mem::take(&mut redirects.pending);
            drop(redirects);
            pending.retain(|id, deadline| !self.sync_redirect(cx, id) && Instant::now() < *deadline);
            self.redirects.lock().pending.append(&mut pending);
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Adds or removes the redirect of an endpoint, which may be gone. Returns `false` if its namespace is missing.
    pub(super) fn sync_redirect(&self, cx: &Context, id: &EndpointId) -> bool {
        let has_server = self.subscribers.lock().is_expected;
        let joined = find_handoff(cx, id).filter(|(n, _, it)| has_server && redirect_of(n, it) != Redirect::default());
        let path = joined.and_then(|(_, _, handoff)| handoff.sandbox);
        let sandbox = path.clone().and_then(|path| Some(SandboxPath { id: cx.kernel.namespace(&path).ok()?, path }));
        let sandbox = sandbox.filter(|sandbox| sandbox.id != cx.this_host.namespace);
        // The table comes first, so that it sees the server's first heartbeat.
        sandbox.iter().for_each(|sandbox| declare(cx, Some(sandbox), || true));
        let (previous, current) = {
            // The endpoint's lock is not held, so its teardown may have run in the meantime.
            let (registry, sandboxes) = (cx.registry.lock(), &mut self.redirects.lock().sandboxes);
            let current = sandbox.clone().filter(|_| registry.endpoints.contains_key(id));
            let previous = sandboxes.remove(id);
            sandboxes.extend(current.clone().map(|sandbox| (id.clone(), sandbox)));
            if previous != current && registry.endpoints.contains_key(id) {
                registry.endpoints.republish(id);
            }
            (previous, current)
        };
        for left in previous.iter().chain(&sandbox).filter(|left| Some(*left) != current.as_ref()) {
            declare(cx, Some(left), || self.redirects.lock().sandboxes.values().any(|other| other == left));
        }
        if previous != current {
            self.sync_host_table(cx);
        }
        path.is_none() || sandbox.is_some()
    }

    pub(super) fn sync_host_table(&self, cx: &Context) {
        declare(cx, None, || !self.redirects.lock().sandboxes.is_empty());
    }

    /// Returns the namespace of an endpoint's container, if its lookups are redirected.
    pub(super) fn redirected_sandbox(&self, id: &EndpointId) -> Option<NamespaceId> {
        Some(self.redirects.lock().sandboxes.get(id)?.id.clone())
    }

    /// Returns the listeners in Docker's containers. One may be listed for each of a container's endpoints.
    pub(super) fn redirect_listeners(&self) -> Vec<(DnsListener, Netns)> {
        let listener = |at: &SandboxPath| {
            let (namespace, sandbox) = (Some(at.id.clone()), Some(at.path.file_name()?.to_str()?.to_owned()));
            let address = (DOCKER_RESOLVER.ip(), REDIRECT_PORT).into();
            let listener = DnsListener { network: None, internal: false, namespace, sandbox, address };
            Some((listener, Netns::Sandbox(at.clone())))
        };
        self.redirects.lock().sandboxes.values().filter_map(listener).collect()
    }

    /// Reports the containers whose table is damaged, or whose lookups a connected DNS server does not get.
    pub(super) fn check_redirects(&self, cx: &Context, endpoints: &[Endpoint]) -> Vec<Finding> {
        // A table that was just repaired has not seen a heartbeat yet.
        let (mut findings, deadline) = (Vec::new(), Instant::now() + 2 * HEARTBEAT_INTERVAL);
        for endpoint in endpoints {
            let Some(sandbox) = self.redirects.lock().sandboxes.get(&endpoint.id).cloned() else { continue };
            let problems = cx.nftables.check(&Owner::Sandbox(sandbox.id.clone()));
            let is_silent = || self.subscribers.lock().count > 0 && lacks_heartbeat(cx, &sandbox);
            while problems.is_empty() && is_silent() && Instant::now() < deadline {
                std::thread::sleep(10 * POLL_INTERVAL);
            }
            if problems.is_empty() && is_silent() {
                let message = format!(
                    "trunkline-dns does not answer in the container, so only Docker resolves its names; hint: run \
                     `systemctl restart trunkline-dns`, and check that the container does not use port {REDIRECT_PORT}"
                );
                findings.push(endpoint_finding(FindingCode::DnsRedirectBroken, endpoint, message));
            }
            findings.extend(problems.into_iter().map(|it| it.into_finding("endpoint", endpoint.display_name())));
        }
        findings
    }
}

/// Declares the table of `sandbox`, or the host's. Audits retry after a failure, and `check` reports it.
fn declare(cx: &Context, sandbox: Option<&SandboxPath>, is_needed: impl FnOnce() -> bool) {
    let (owner, netns, table) = match sandbox {
        Some(at) => (Owner::Sandbox(at.id.clone()), Netns::Sandbox(at.clone()), docker_dns::container()),
        None => (Owner::Host, Netns::Host, docker_dns::host()),
    };
    let build = || Table { is_needed: is_needed(), ..table };
    if let Err(error) = cx.nftables.set_with(&owner, &netns, docker_dns::NAME, build) {
        tracing::debug!(%error, "failed to update the redirect of Docker's DNS queries");
    }
}

fn lacks_heartbeat(cx: &Context, sandbox: &SandboxPath) -> bool {
    let mut table = docker_dns::container();
    // The elements of a dynamic set are normally not read.
    table.sets.values_mut().for_each(|set| set.is_dynamic = false);
    let observed = cx.kernel.read_table(&Netns::Sandbox(sandbox.clone()), &table).ok().flatten();
    observed.is_some_and(|observed| observed.sets.get(docker_dns::ALIVE).is_some_and(|alive| alive.is_empty()))
}
