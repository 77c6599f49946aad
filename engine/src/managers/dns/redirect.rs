//! Puts the DNS server in front of Docker's resolver and of Podman's aardvark-dns, because a plugin can neither replace
//! those servers nor choose their order.
//!
//! Each container that needs it gets a table and a listener. Lookups work without them, so a failure never rejects an
//! attach. See `design/dns.md`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use kernel::{Netns, SandboxPath};
use model::dns::{DOCKER_RESOLVER, DnsListener, HEARTBEAT_INTERVAL, PODMAN_LISTENER, REDIRECT_PORT, Redirect};
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, NamespaceId, Network, Subject};
use plan::nft::{Table, docker_dns, podman_dns};

use crate::context::Context;
use crate::managers::dns::podman::OtherNetworks;
use crate::managers::dns::{DnsManager, is_internal};
use crate::nftables::Owner;
use crate::registry::Registry;
use crate::{findings, persist};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long to poll for a container's namespace. A later one is found when the interface moves into it.
const POLL_TIME: Duration = Duration::from_secs(30);

/// The number of address ranges that fit into an update for the DNS server. Servers in further ranges are not used.
const MAX_UPSTREAM_RANGES: usize = 64;

/// The endpoints whose containers' lookups are redirected, or are about to be.
#[derive(Default)]
pub(super) struct Redirects {
    sandboxes: BTreeMap<EndpointId, SandboxPath>,
    /// The other networks of Podman's containers. There is no entry for an endpoint whose container has none.
    other_networks: BTreeMap<EndpointId, OtherNetworks>,
    /// The endpoints for the background thread, each with the time at which it gives up.
    pending: BTreeMap<EndpointId, Instant>,
}

impl Redirects {
    /// Returns the other networks of the Podman container that has a redirect in the namespace with this `inode`.
    pub(super) fn other_networks_in(&self, inode: u64) -> Option<OtherNetworks> {
        let (id, _) = self.sandboxes.iter().find(|(_, sandbox)| sandbox.id.inode == inode)?;
        self.other_networks.get(id).cloned()
    }

    /// Returns the address of the listener in the container of an endpoint.
    fn listen_address(&self, id: &EndpointId) -> SocketAddr {
        if self.other_networks.contains_key(id) {
            PODMAN_LISTENER
        } else {
            (DOCKER_RESOLVER.ip(), REDIRECT_PORT).into()
        }
    }
}

impl DnsManager {
    /// Returns which of its container's lookups the DNS server handles on behalf of a Docker endpoint.
    ///
    /// If the user chose servers with `--dns`, forwarding is left to Docker. It queries them from inside the container,
    /// so policies still apply. On an internal network, Docker does not tell the plugin about `--dns`, so `forward` is
    /// off there too, to avoid overriding those servers.
    pub(super) fn redirect_of(&self, registry: &Registry, id: &EndpointId) -> Option<Redirect> {
        let uses_host = !registry.runtimes.handoffs.get(id)?.has_dns_servers;
        let endpoint = registry.endpoints.get(id)?;
        let network = registry.networks.get(&endpoint.network)?;

        let forward = uses_host && !is_internal(network);
        let all = uses_host && self.upstreams.lock().contains_key(id);
        Some(Redirect { names: network.settings.dns, forward, lease: false, all })
    }

    /// Limits the servers to which an endpoint's queries are forwarded, by the DNS server and by Docker.
    pub(crate) fn restrict(&self, cx: &Context, id: &EndpointId, mut servers: Option<Vec<RangeInclusive<IpAddr>>>) {
        if let Some(ranges) = &mut servers {
            ranges.truncate(MAX_UPSTREAM_RANGES);
        }

        let previous = match servers.clone() {
            Some(ranges) => self.upstreams.lock().insert(id.clone(), ranges),
            None => self.upstreams.lock().remove(id),
        };
        if previous == servers {
            return;
        }

        cx.registry.lock().endpoints.republish(id);
        if !self.sync_redirect(cx, id) {
            self.schedule_redirects([id.clone()]);
        }
    }

    /// Removes the tables that an earlier process left in containers, because they may close Docker's resolver.
    pub(super) fn remove_leftover_tables(&self, cx: &Context) {
        let ids: Vec<EndpointId> = cx.registry.lock().runtimes.handoffs.keys().cloned().collect();
        for id in &ids {
            if self.redirected_sandbox(id).is_none()
                && let Some(path) = joined_path(cx, id)
                && let Some(sandbox) = sandbox_at(cx, path)
            {
                self.declare(cx, &sandbox, None);
            }
        }
    }

    /// Declares the table that the endpoints in `sandbox` need, including one that is `joining`.
    fn declare(&self, cx: &Context, sandbox: &SandboxPath, joining: Option<&EndpointId>) {
        let owner = Owner::Sandbox(sandbox.id.clone());
        let result = cx.nftables.set_with(&owner, &Netns::Sandbox(sandbox.clone()), docker_dns::NAME, || {
            let registry = cx.registry.lock();
            let redirects = self.redirects.lock();
            let mut ids: Vec<&EndpointId> =
                redirects.sandboxes.iter().filter(|(_, at)| *at == sandbox).map(|(id, _)| id).collect();
            if let Some(id) = joining {
                ids.push(id);
            }

            if let Some(podman) = ids.iter().find_map(|id| redirects.other_networks.get(*id)) {
                return podman_dns::container(&podman.bridges);
            }
            let is_closed = ids.iter().any(|id| self.redirects_all(&registry, id));
            Table { is_needed: !ids.is_empty(), ..docker_dns::container(is_closed) }
        });

        // Audits retry after a failure, and `check` reports it.
        if let Err(error) = result {
            tracing::debug!(%error, "failed to update the redirect of a container's DNS queries");
        }
    }

    fn redirects_all(&self, registry: &Registry, id: &EndpointId) -> bool {
        self.redirect_of(registry, id).is_some_and(|redirect| redirect.all)
    }

    /// Returns whether a network policy has closed Docker's resolver for any container, which then needs the DNS
    /// server.
    pub(super) fn has_closed_resolver(&self, cx: &Context) -> bool {
        let ids: Vec<EndpointId> = self.upstreams.lock().keys().cloned().collect();
        let registry = cx.registry.lock();
        ids.iter().any(|id| self.redirects_all(&registry, id) && registry.endpoints.get(id).is_some())
    }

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
        while !cx.threads.is_stopping() {
            let mut redirects = self.redirects.lock();
            while redirects.pending.is_empty() && !cx.threads.is_stopping() {
                self.scheduled.wait(&mut redirects);
            }
            let pending = std::mem::take(&mut redirects.pending);
            drop(redirects);

            let mut unfinished = BTreeMap::new();
            for (id, deadline) in pending {
                let is_synced = self.sync_redirect(cx, &id);
                if !is_synced && Instant::now() < deadline {
                    unfinished.insert(id, deadline);
                }
            }
            self.redirects.lock().pending.append(&mut unfinished);
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Adds or removes the redirect of an endpoint, which may be gone. Returns `false` if its namespace is missing.
    pub(crate) fn sync_redirect(&self, cx: &Context, id: &EndpointId) -> bool {
        let known_networks = self.other_networks(id);
        let other_networks = self.find_other_networks(cx, id);
        let path = if other_networks.podman_id.is_empty() {
            self.docker_path(cx, id)
        } else {
            self.redirects.lock().other_networks.insert(id.clone(), other_networks.clone());
            attached_path(cx, id)
        };
        let sandbox = match &path {
            Some(path) => sandbox_at(cx, path.clone()),
            None => None,
        };

        // The table redirects queries only after it has seen a heartbeat from the DNS server. Install it before the
        // server learns of this sandbox, or it could miss the first one.
        if let Some(sandbox) = &sandbox {
            self.declare(cx, sandbox, Some(id));
        }
        let (previous, current) = {
            // The endpoint's lock is not held, so its teardown may have run in the meantime.
            let registry = cx.registry.lock();
            let mut redirects = self.redirects.lock();
            let exists = registry.endpoints.contains_key(id);
            let current = if exists { sandbox.clone() } else { None };
            let previous = redirects.sandboxes.remove(id);
            if let Some(sandbox) = &current {
                redirects.sandboxes.insert(id.clone(), sandbox.clone());
            }
            if exists && other_networks != OtherNetworks::default() {
                redirects.other_networks.insert(id.clone(), other_networks.clone());
            } else {
                redirects.other_networks.remove(id);
            }
            if exists && (previous != current || known_networks != other_networks) {
                registry.endpoints.republish(id);
            }
            (previous, current)
        };

        for declared in [&previous, &sandbox] {
            if *declared != current
                && let Some(left) = declared
            {
                self.declare(cx, left, None);
            }
        }
        path.is_none() || sandbox.is_some()
    }

    /// Returns the path of a Docker endpoint's sandbox, if the DNS server must be in front of Docker's resolver there.
    fn docker_path(&self, cx: &Context, id: &EndpointId) -> Option<PathBuf> {
        let has_server = self.subscribers.lock().is_expected;
        let redirect = self.redirect_of(&cx.registry.lock(), id)?;
        let found = cx.registry.lock().endpoint_with_network(id);
        let needs_help = found.is_some_and(|(network, endpoint)| resolver_needs_help(&network, &endpoint, redirect));
        let is_needed = redirect.all || (has_server && (redirect.names || needs_help));
        if is_needed { joined_path(cx, id) } else { None }
    }

    /// Returns the other networks of an endpoint's container, if it is Podman's.
    pub(super) fn other_networks(&self, id: &EndpointId) -> OtherNetworks {
        self.redirects.lock().other_networks.get(id).cloned().unwrap_or_default()
    }

    /// Returns the namespace of an endpoint's container, if its lookups are redirected.
    pub(super) fn redirected_sandbox(&self, id: &EndpointId) -> Option<NamespaceId> {
        Some(self.redirects.lock().sandboxes.get(id)?.id.clone())
    }

    /// Returns the listeners in containers. One may be listed for each of a container's endpoints.
    pub(super) fn redirect_listeners(&self) -> Vec<(DnsListener, Netns)> {
        let redirects = self.redirects.lock();
        redirects.sandboxes.iter().filter_map(|(id, at)| listener_in(at, redirects.listen_address(id))).collect()
    }

    /// Reports the containers whose table is damaged, or whose lookups a connected DNS server does not get.
    pub(super) fn check_redirects(&self, cx: &Context, endpoints: &[Endpoint]) -> Vec<Finding> {
        let mut findings = Vec::new();
        // A table that was just repaired has not seen a heartbeat yet.
        let deadline = Instant::now() + 2 * HEARTBEAT_INTERVAL;
        for endpoint in endpoints {
            let Some(sandbox) = self.redirects.lock().sandboxes.get(&endpoint.id).cloned() else { continue };
            let problems = cx.nftables.check(&Owner::Sandbox(sandbox.id.clone()));
            while problems.is_empty() && self.is_silent_in(cx, &sandbox) && Instant::now() < deadline {
                std::thread::sleep(10 * POLL_INTERVAL);
            }

            if problems.is_empty() && self.is_silent_in(cx, &sandbox) {
                let runtime = if endpoint.is_docker() { "Docker" } else { "Podman" };
                let message = format!(
                    "trunkline-dns does not answer in the container, so only {runtime} resolves its names; hint: \
                     restart trunkline-dns, and check that the container does not use port {REDIRECT_PORT}"
                );
                findings.push(findings::endpoint_finding(FindingCode::DnsRedirectBroken, endpoint, message));
            }
            for problem in problems {
                findings.push(problem.into_finding(Subject::Endpoint, endpoint.display_name()));
            }
        }
        findings
    }

    /// Returns whether a DNS server is connected, but its heartbeats do not reach `sandbox`.
    fn is_silent_in(&self, cx: &Context, sandbox: &SandboxPath) -> bool {
        self.is_connected() && lacks_heartbeat(cx, sandbox)
    }
}

/// Returns whether Docker's resolver needs the DNS server in front of it, even if the network's `dns` option is off.
fn resolver_needs_help(network: &Network, endpoint: &Endpoint, redirect: Redirect) -> bool {
    // Without a gateway, Docker forwards queries only for its built-in drivers (`ForceGw4` in libnetwork).
    let lacks_gateway = !network.settings.driver.is_overlay() && !plan::has_default_route(network, endpoint);
    // If a DHCP server changes a container's address, Docker keeps answering with the old one.
    network.settings.dhcp || (redirect.forward && lacks_gateway)
}

fn listener_in(sandbox: &SandboxPath, address: SocketAddr) -> Option<(DnsListener, Netns)> {
    let name = sandbox.path.file_name()?.to_str()?;
    let listener = DnsListener {
        network: None,
        internal: false,
        namespace: Some(sandbox.id.clone()),
        sandbox: Some(name.to_owned()),
        address,
    };
    Some((listener, Netns::Sandbox(sandbox.clone())))
}

/// Returns the path of the sandbox that a Docker endpoint has joined.
fn joined_path(cx: &Context, id: &EndpointId) -> Option<PathBuf> {
    let (_, _, handoff) = persist::find_handoff(cx, id)?;
    handoff.sandbox
}

/// Returns the path of the sandbox that an endpoint's interface is in.
fn attached_path(cx: &Context, id: &EndpointId) -> Option<PathBuf> {
    Some(cx.registry.lock().endpoints.get(id)?.attachment.path.clone())
}

fn sandbox_at(cx: &Context, path: PathBuf) -> Option<SandboxPath> {
    let id = cx.kernel.namespace(&path).ok()?;
    if id == cx.this_host.namespace {
        return None;
    }
    Some(SandboxPath { id, path })
}

fn lacks_heartbeat(cx: &Context, sandbox: &SandboxPath) -> bool {
    let mut table = docker_dns::container(false);
    // Heartbeats are recorded in a dynamic set, and `read_table` skips those. Clear the flag so that it reads them.
    for set in table.sets.values_mut() {
        set.is_dynamic = false;
    }

    let Ok(Some(observed)) = cx.kernel.read_table(&Netns::Sandbox(sandbox.clone()), &table) else { return false };
    observed.sets.get(docker_dns::ALIVE).is_some_and(|alive| alive.is_empty())
}
