//! The engine's public API. Each method delegates to an operation or a manager.

mod runtimes;

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use kernel::{Kernel, Netns};
use model::dns::{DnsListener, DockerContainer};
use model::request::{
    CheckRequest, CollectRequest, ConnectRequest, DisconnectRequest, ExitReport, SandboxRequest, Target,
};
use model::update::{NetworkUpdate, NetworkUpdated};
use model::view::{
    Collected, DryRun, EndpointView, Event, Finding, HostView, NameView, NetworkCheck, NetworkCreated, NetworkView,
    ParentView, PeerView, Pruned, SandboxView, Status, StoreState,
};
use model::{NetworkSpec, Timestamp};
use plan::TestEnd;
use store::Store;

pub use self::runtimes::Runtimes;
use crate::cluster::epoch::remembered::ANNOUNCEMENT;
use crate::cluster::hosts::{eviction, registration, remains, shutdown};
use crate::cluster::outage::lookups;
use crate::cluster::transfer;
use crate::config::EngineConfig;
use crate::context::Context;
use crate::context::events::EventSubscriber;
use crate::context::gossip::Gossip;
use crate::context::queries::{HostQueries, HostReply, HostRequest};
use crate::diagnosis::metrics::Gauges;
use crate::diagnosis::{Diagnosis, check, metrics, status};
use crate::docker::runtime_names::BoundNetwork;
use crate::docker::{binding, dry_run, runtime_names};
use crate::endpoints::attach::pipeline;
use crate::endpoints::exposed::Exposed;
use crate::endpoints::permission::Caller;
use crate::endpoints::rootless::Rootless;
use crate::endpoints::{detach, readiness, run_sandboxes};
use crate::interfaces::test_link::TestLink;
use crate::interfaces::{host_ip, test_link};
use crate::managers::bandwidth::drops::LimitDrops;
use crate::managers::dns::names;
use crate::managers::dns::subscriber::DnsSubscriber;
use crate::managers::overlay::{Counters, limits};
use crate::managers::policy::handle::Policies;
use crate::managers::set::Managers;
use crate::managers::stats::Traffic;
use crate::managers::wireguard::handle::Encryption;
use crate::networks::{arrival, create, define, remove, update};
use crate::reconcile::{audit, repair, runtime_checks};
use crate::schema::gossip_record::GossipKey;
use crate::views::local_view::LocalView;
use crate::views::{hosts, lookup, objects, parents};
use crate::{Error, start};

/// Manages the networks, endpoints and sandboxes of one host. Dropping it stops its background threads.
pub struct Engine {
    pub(crate) cx: Arc<Context>,
    pub(crate) managers: Arc<Managers>,
}

impl Engine {
    /// Loads the records, rolls back interrupted operations, reconciles the kernel and starts the background threads.
    /// Interfaces that already match their records are not touched.
    ///
    /// # Errors
    ///
    /// Fails if the kernel or the embedded store cannot be read, or if another running host uses a copy of this host's
    /// state. An unreachable shared store is not an error.
    pub fn open(config: EngineConfig, kernel: Arc<dyn Kernel>, local: Arc<dyn Store>) -> Result<Arc<Self>, Error> {
        let (wiring, managers) = start::load_engine(&config, kernel, local, Vec::new())?;
        let cx = Arc::clone(&wiring.cx);
        start::start_threads(wiring, &managers)?;
        Ok(Arc::new(Self { cx, managers }))
    }

    /// Stops the background threads and ends all subscriptions. Interfaces stay in place.
    pub fn stop(&self) {
        start::stop_engine(&self.cx, &self.managers);
    }

    /// Subscribes to the names and addresses of endpoints: first a snapshot, then every change.
    pub fn subscribe_names(&self) -> DnsSubscriber {
        DnsSubscriber::new(&self.managers.dns, &self.cx)
    }

    /// Returns the container whose namespace Docker has mounted on a file with the name `sandbox`.
    pub fn docker_container(&self, sandbox: &str) -> Option<DockerContainer> {
        self.managers.dns.docker_container(sandbox)
    }

    /// Returns the `--dns` servers of the Podman container in the network namespace with this `inode`, or else those of
    /// its bridges. Without Podman's API, they are known only if the container is on a bridge.
    pub fn chosen_podman_servers(&self, inode: u64) -> Vec<std::net::IpAddr> {
        self.managers.dns.chosen_podman_servers(inode).unwrap_or_default()
    }

    /// Returns the buffered events that occurred at or after `since`.
    pub fn events_since(&self, since: Timestamp) -> Vec<Arc<Event>> {
        self.cx.events.since(since)
    }

    /// Returns the number of events since startup, keyed by object type and action.
    pub fn event_counts(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.cx.events.counts()
    }

    /// Subscribes to events until the engine stops. If `since` is set, also returns the buffered events from that time
    /// on.
    pub fn subscribe_events(&self, since: Option<Timestamp>) -> (Vec<Arc<Event>>, EventSubscriber) {
        self.cx.events.subscribe(since)
    }

    /// Returns the key that signs the cluster's gossip, or `None` if it has not been read from the shared store yet.
    pub fn gossip_key(&self) -> Option<GossipKey> {
        self.cx.registry.lock().sync.gossip_key()
    }

    /// Returns this host's advertised (VTEP) address and the one on which it listens, or `None` if it has none. The two
    /// differ only behind one-to-one NAT.
    pub fn addresses(&self) -> Option<(IpAddr, IpAddr)> {
        let own = self.cx.this_host.address();
        own.vtep.zip(own.local)
    }

    /// Lists an overlay's peers and marks those that differ from the kernel's tables.
    ///
    /// # Errors
    ///
    /// Fails if the network does not exist or the kernel's tables cannot be read.
    pub fn peers(&self, reference: &str) -> Result<Vec<PeerView>, Error> {
        self.managers.deliver_changes(&self.cx);
        self.managers.overlay.list_peers(&self.cx, reference)
    }

    /// Sets the gossip transport. Later calls log an error and have no effect.
    pub fn attach_gossip(&self, gossip: Box<dyn Gossip>) {
        self.cx.gossip.set(gossip);
    }

    /// Returns a handle to the board of findings, and to the audits and probes that the daemon's tests use.
    pub fn diagnosis(&self) -> Diagnosis<'_> {
        Diagnosis::new(&self.cx, &self.managers)
    }

    /// Returns the overlay counters accumulated since startup.
    pub fn counters(&self) -> Counters {
        self.managers.overlay.counters()
    }

    /// Returns the latest revision of the shared store that this host has applied, or `None` on a standalone host.
    pub fn watched_revision(&self) -> Option<u64> {
        self.cx.records.watched_revision()
    }

    /// Returns whether the store is reachable.
    pub fn store_state(&self) -> StoreState {
        self.cx.records.store_state()
    }

    /// Returns the shared store's epoch, or `None` if this host has not reached a shared store.
    pub fn store_epoch(&self) -> Option<model::view::StoreEpoch> {
        self.cx.records.store_epoch()
    }

    /// Returns as soon as the registry is available. It is never locked during I/O, so only a bug makes this block.
    pub fn ping(&self) {
        drop(self.cx.registry.lock());
    }

    /// Returns the runtime directory, under which `trunkline run` stores the output of detached commands.
    pub fn run_dir(&self) -> &Path {
        self.cx.intents.path()
    }

    /// Returns the path of the namespace that guards a local endpoint, if it has a guard.
    pub fn guard_path(&self, endpoint: &model::EndpointId) -> std::path::PathBuf {
        crate::interfaces::guards::guard_path(&self.cx, endpoint)
    }

    /// Returns whether `address` is valid for a remote host. Local addresses are not, because traffic for that host
    /// would reach this host's services.
    pub fn is_valid_peer_address(&self, address: IpAddr) -> bool {
        host_ip::is_valid_peer_address(&self.cx, address)
    }

    /// Creates the local end of a temporary tunnel for testing connectivity to another host.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Kernel`] if the tunnel cannot be created, for example because its UDP port is in use.
    pub fn open_test_link(&self, end: &TestEnd) -> Result<TestLink, Error> {
        test_link::open_test_link(&self.cx, end)
    }

    /// Writes all shared records in the format of [`store::transfer::export`] and returns their count.
    ///
    /// # Errors
    ///
    /// Fails if reading the store or writing to `to` fails.
    pub fn export(&self, to: impl Write) -> Result<usize, Error> {
        transfer::export(&self.cx, to)
    }

    /// Returns the current object counts for metrics.
    pub fn gauges(&self) -> Gauges {
        metrics::gauges(&self.cx, &self.managers)
    }

    /// Reads how many packets a local endpoint's bandwidth limits have dropped. Returns `None` if the read fails.
    pub fn limit_drops(&self, endpoint: &model::EndpointId) -> Option<LimitDrops> {
        self.managers.bandwidth.limit_drops(&self.cx, endpoint)
    }

    /// Reads this host's traffic counters. Concurrent callers share one sample, which is less than a second old.
    pub fn traffic(&self) -> Arc<Traffic> {
        self.managers.stats.current_sample(&self.cx)
    }

    /// Creates a network and, if necessary, its parent interface.
    ///
    /// # Errors
    ///
    /// Fails if `spec` is invalid, the name or a subnet is in use, the parent is unsuitable, or a kernel or store
    /// operation fails. Partial changes are rolled back.
    pub fn create_network(&self, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
        create::create_network(&self.cx, &self.managers, spec)
    }

    /// Reports what [`Engine::create_network`] would do, without changing anything.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Engine::create_network`] that can be detected in advance.
    pub fn plan_network(&self, spec: &NetworkSpec) -> Result<DryRun, Error> {
        dry_run::plan_network(&self.cx, &self.managers, spec)
    }

    /// Changes a network's settings on every host. With `dry_run`, only validates and reports the changes.
    ///
    /// # Errors
    ///
    /// Fails without changing anything if `update` is invalid, would strand an endpoint or cannot be followed by
    /// Docker, or if the store is unreachable.
    pub fn update_network(
        &self,
        reference: &str,
        update: &NetworkUpdate,
        dry_run: bool,
    ) -> Result<NetworkUpdated, Error> {
        update::update_network(&self.cx, &self.managers, reference, update, dry_run)
    }

    /// Moves a macvlan or ipvlan network to the interface `parent`, on this host only. Its running containers keep
    /// their MAC and IP addresses. With `dry_run`, only validates and reports the change.
    ///
    /// # Errors
    ///
    /// Fails without changing anything if `parent` is missing, has no carrier, or cannot carry the network.
    pub fn move_network(&self, reference: &str, parent: &str, dry_run: bool) -> Result<NetworkUpdated, Error> {
        crate::reconcile::moves::move_network(&self.cx, &self.managers, reference, parent, dry_run)
    }

    /// Creates, updates or replaces the network `name` so that it follows a container runtime's definition.
    ///
    /// # Errors
    ///
    /// Fails if a network with that name differs from `spec` and cannot be changed. See also
    /// [`Engine::create_network`].
    pub fn define_network(&self, name: &str, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
        define::ensure_network(&self.cx, &self.managers, name, spec)
    }

    /// Removes a network and any managed parent interfaces that become unused.
    ///
    /// # Errors
    ///
    /// Fails if the network does not exist, has endpoints or backs a container runtime's network, or if the store is
    /// unreachable.
    pub fn remove_network(&self, reference: &str) -> Result<NetworkView, Error> {
        remove::remove_network(&self.cx, &self.managers, reference)
    }

    /// Removes a network even if it backs a container runtime's network.
    ///
    /// # Errors
    ///
    /// Fails if the network does not exist or has endpoints, or if the store is unreachable.
    pub fn force_remove_network(&self, reference: &str) -> Result<NetworkView, Error> {
        remove::remove(&self.cx, &self.managers, reference, true)
    }

    /// Removes all networks without endpoints. Networks that back a container runtime's network are kept, because
    /// stopped containers may need them.
    ///
    /// # Errors
    ///
    /// Fails if the store is unreachable. Failures to remove individual networks are reported in the result.
    pub fn prune_networks(&self) -> Result<Pruned, Error> {
        remove::prune_networks(&self.cx, &self.managers)
    }

    /// Returns the daemon's version, object counts, kernel module availability and the problems on the board.
    pub fn status(&self) -> Status {
        status::status(&self.cx, &self.managers)
    }

    /// Attaches a namespace to a network on behalf of root.
    ///
    /// # Errors
    ///
    /// See [`Engine::connect_for`].
    pub fn connect(&self, network: &str, request: &ConnectRequest) -> Result<EndpointView, Error> {
        self.connect_for(Caller::ROOT, network, request)
    }

    /// Attaches a namespace to a network on behalf of `caller`.
    ///
    /// # Errors
    ///
    /// Fails if the network or namespace does not exist, the caller lacks permission, a requested name or address is in
    /// use, or a kernel or store operation fails. Partial changes are rolled back.
    pub fn connect_for(&self, caller: Caller, network: &str, request: &ConnectRequest) -> Result<EndpointView, Error> {
        pipeline::connect_for(&self.cx, &self.managers, caller, network, request)
    }

    /// Detaches a namespace from a network on behalf of root.
    ///
    /// # Errors
    ///
    /// See [`Engine::disconnect_for`].
    pub fn disconnect(&self, network: &str, target: &Target) -> Result<EndpointView, Error> {
        self.disconnect_for(Caller::ROOT, network, &target.clone().into())
    }

    /// Detaches a namespace from a network on behalf of `caller`.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint does not exist, the caller lacks permission, or the interface cannot be removed. In the
    /// last case, the next audit retries the removal.
    pub fn disconnect_for(
        &self,
        caller: Caller,
        network: &str,
        request: &DisconnectRequest,
    ) -> Result<EndpointView, Error> {
        detach::disconnect_for(&self.cx, &self.managers, caller, network, request)
    }

    /// Registers a running process as a named sandbox and attaches it to the requested networks.
    ///
    /// # Errors
    ///
    /// Fails if the name is in use, the process has exited or belongs to another user, an attach fails, or the embedded
    /// store cannot be written. Partial changes are rolled back.
    pub fn create_sandbox(&self, caller: Caller, request: &SandboxRequest) -> Result<SandboxView, Error> {
        run_sandboxes::create_sandbox(&self.cx, &self.managers, caller, request)
    }

    /// Records that a sandbox's command exited and detaches its endpoints.
    ///
    /// # Errors
    ///
    /// Fails if the sandbox does not exist or belongs to another user, or if the embedded store cannot be written.
    pub fn sandbox_exited(&self, caller: Caller, reference: &str, report: &ExitReport) -> Result<SandboxView, Error> {
        run_sandboxes::sandbox_exited(&self.cx, &self.managers, caller, reference, report)
    }

    /// Removes a sandbox whose command has exited.
    ///
    /// # Errors
    ///
    /// Fails if the sandbox does not exist, belongs to another user or is still running, or if one of its endpoints
    /// cannot be removed.
    pub fn remove_sandbox(&self, caller: Caller, reference: &str) -> Result<SandboxView, Error> {
        run_sandboxes::remove_sandbox(&self.cx, &self.managers, caller, reference)
    }

    /// Marks a local container's endpoints as ready or not, and returns them. `reference` is the name or ID of the
    /// container, or the ID of one endpoint. Other hosts learn of the change within seconds, or after a store outage.
    ///
    /// # Errors
    ///
    /// Fails unless exactly one container matches, if the caller lacks permission, or if the embedded store fails.
    pub fn set_ready(&self, caller: Caller, reference: &str, ready: bool) -> Result<Vec<EndpointView>, Error> {
        readiness::set_ready(&self.cx, &self.managers, caller, reference, ready)
    }

    /// Lists a container runtime's networks on this host.
    pub fn bound_networks(&self) -> Vec<BoundNetwork> {
        runtime_names::bound_networks(&self.cx)
    }

    /// Returns whether the runtime's network `id` is known to have no Trunkline network.
    pub fn lacks_runtime_network(&self, id: &str) -> bool {
        binding::is_unbound(&self.cx, id)
    }

    /// Removes orphaned resources, rolls back interrupted operations, and repairs or removes invalid records. With
    /// `dry_run`, only reports what it would do.
    ///
    /// # Errors
    ///
    /// Fails if a resource cannot be inspected or removed. Other resources may already have been removed.
    pub fn gc(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        audit::gc(&self.cx, &self.managers, dry_run)
    }

    /// Returns the risks that do not affect traffic yet, such as probable mistakes in the definition of a network.
    pub fn warnings(&self) -> Vec<Finding> {
        check::warnings(&self.cx, &self.managers)
    }

    /// Compares a network, and optionally one of its endpoints, with the kernel and returns the differences.
    ///
    /// # Errors
    ///
    /// Fails if the network or endpoint does not exist, or if the kernel cannot be read.
    pub fn check_network(&self, reference: &str, request: &CheckRequest) -> Result<NetworkCheck, Error> {
        runtime_checks::check_network(&self.cx, &self.managers, reference, request)
    }

    /// Detaches a container runtime's local endpoints on a network, except for those in `request.keep`.
    ///
    /// # Errors
    ///
    /// Fails if the network does not exist. Failures to detach individual endpoints are reported in the result.
    pub fn collect_endpoints(&self, reference: &str, request: &CollectRequest) -> Result<Collected, Error> {
        runtime_checks::collect_endpoints(&self.cx, &self.managers, reference, request)
    }

    /// Lists the hosts of the cluster with their known problems, sorted by name.
    pub fn hosts(&self) -> Vec<HostView> {
        self.diagnosis().with_problems(hosts::list_hosts(&self.cx))
    }

    /// Lists the hosts without reading the store. Endpoint counts include only the networks that this host watches.
    pub fn cached_hosts(&self) -> Vec<HostView> {
        hosts::host_views(&self.cx, &[])
    }

    /// Returns the first cached host record for which `matches` is true. `matches` must not call the engine.
    pub fn find_host(&self, matches: &dyn Fn(&model::Host) -> bool) -> Option<model::Host> {
        self.cx.registry.lock().hosts.values().map(|state| &state.host).find(|host| matches(host)).cloned()
    }

    /// Returns a handle for reading this host's networks and endpoints without the shared store.
    pub fn local_view(&self) -> LocalView<'_> {
        LocalView::new(&self.cx, &self.managers)
    }

    /// Returns a handle for the calls of Docker's plugins, and for what Docker and Podman know about their containers.
    pub fn runtimes(&self) -> Runtimes<'_> {
        Runtimes { cx: &self.cx, managers: &self.managers }
    }

    /// Returns a handle for the endpoints of `trunkline expose`.
    pub fn exposed(&self) -> Exposed<'_> {
        Exposed::new(&self.cx, &self.managers)
    }

    /// Lists all networks, sorted by name.
    pub fn networks(&self) -> Vec<NetworkView> {
        objects::list_networks(&self.cx, &self.managers)
    }

    /// Lists all networks without reading the store. Those that this host does not watch have no endpoints.
    pub fn cached_networks(&self) -> Vec<NetworkView> {
        objects::list_cached_networks(&self.cx, &self.managers)
    }

    /// Looks up a network by name, full ID or 12-digit short ID.
    ///
    /// # Errors
    ///
    /// Fails if no network matches.
    pub fn network(&self, reference: &str) -> Result<NetworkView, Error> {
        arrival::await_network(&self.cx, reference);
        objects::get_network(&self.cx, &self.managers, reference)
    }

    /// Lists the endpoints of all hosts, oldest first.
    pub fn endpoints(&self) -> Vec<EndpointView> {
        objects::list_endpoints(&self.cx, &self.managers)
    }

    /// Lists all sandboxes, oldest first.
    pub fn sandboxes(&self) -> Vec<SandboxView> {
        objects::list_sandboxes(&self.cx, &self.managers)
    }

    /// Looks up a sandbox by name, full ID or 12-digit short ID.
    ///
    /// # Errors
    ///
    /// Fails if no sandbox matches.
    pub fn sandbox(&self, reference: &str) -> Result<SandboxView, Error> {
        lookup::inspect_sandbox(&self.cx, &self.managers, reference)
    }

    /// Lists the host interfaces that can serve as parents, sorted by name.
    ///
    /// # Errors
    ///
    /// Fails if the host's interfaces, addresses or routes cannot be read.
    pub fn parents(&self) -> Result<Vec<ParentView>, Error> {
        parents::list_parents(&self.cx)
    }

    /// Removes a failed host from the cluster and releases its endpoints and addresses.
    ///
    /// # Errors
    ///
    /// Fails if the host does not exist, is the local host or may still be running, or if the store is unreachable.
    pub fn remove_host(&self, reference: &str) -> Result<HostView, Error> {
        eviction::remove_host(&self.cx, reference)
    }

    /// Removes a host whose daemon is down, even if its containers may still be running.
    ///
    /// # Errors
    ///
    /// Fails if the host does not exist, is the local host or has a running daemon, or if the store is unreachable.
    pub fn force_remove_host(&self, reference: &str) -> Result<HostView, Error> {
        eviction::force_remove_host(&self.cx, reference)
    }

    /// Removes a host that is not registered, even if it has deleted its own host record.
    ///
    /// # Errors
    ///
    /// Fails if the host is registered, or if the store is unreachable.
    pub fn release_host(&self, id: &model::HostId, name: &str) -> Result<(), Error> {
        eviction::release_host(&self.cx, id, name)
    }

    /// Returns the kinds of traffic that this host still accepts from a removed host, such as `gossip`.
    ///
    /// # Errors
    ///
    /// Fails if the store or the WireGuard interface cannot be read.
    pub fn remaining_access(&self, id: &model::HostId) -> Result<Vec<&'static str>, Error> {
        remains::remaining_access(&self.cx, &self.managers, id)
    }

    /// Returns a warning for each network that the removed client `id` created.
    pub fn networks_of_client(&self, id: &model::HostId) -> Vec<String> {
        remains::networks_of_client(&self.cx, id)
    }

    /// Returns a warning for each record that a removed host at `address` may have left under another identity.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read.
    pub fn suspect_records(&self, address: Option<IpAddr>) -> Result<Vec<String>, Error> {
        remains::suspect_records(&self.cx, address)
    }

    /// Changes this host's underlay address, for example after a DHCP renewal. Publishes the address to the cluster and
    /// updates the local overlays.
    pub fn set_address(&self, vtep: IpAddr, local: IpAddr, gossip: Option<SocketAddr>) {
        registration::set_address(&self.cx, &self.managers, vtep, local, gossip);
    }

    /// Brings all networks up to date without waiting for the next audit, after this host's role has changed.
    pub fn reconcile(&self) {
        repair::reconcile_all(&self.cx, &self.managers);
    }

    /// Lists the DNS names of the endpoints of all hosts.
    pub fn names(&self) -> Vec<NameView> {
        names::list(&self.cx)
    }

    /// Returns the addresses that the DNS server must listen on, each with its network namespace.
    pub fn dns_listeners(&self) -> Vec<(DnsListener, Netns)> {
        names::dns_listeners(&self.cx)
    }

    /// Handles an authenticated gossip event from another host. An endpoint's event updates the peer tables only during
    /// a store outage, because the store's watch otherwise delivers the same change.
    pub fn handle_gossip_event(&self, name: &str, payload: &[u8]) {
        match name {
            ANNOUNCEMENT => self.cx.records.handle_announcement(payload),
            _ => self.managers.overlay.handle_gossip_event(&self.cx, name, payload),
        }
    }

    /// Sets the transport for queries to other hosts. Later calls log an error and have no effect.
    pub fn attach_queries(&self, queries: Box<dyn HostQueries>) {
        self.cx.queries.set(queries);
    }

    /// Answers the query of another host, which the transport has authenticated as `caller`.
    pub fn answer_host(&self, caller: &model::HostId, request: &HostRequest) -> HostReply {
        lookups::answer(&self.cx, &self.managers, caller, request)
    }

    /// Tells the other hosts that this one is going away on purpose. Call it after [`Self::stop`]. `began` is the time
    /// at which the machine began to shut down, or `None` if only the daemon stops.
    ///
    /// Records nothing during a store outage, on a member of a managed cluster, or if containers keep running.
    pub fn record_shutdown(&self, began: Option<Timestamp>) {
        shutdown::record_shutdown(&self.cx, began);
    }

    /// Returns a handle to the encryption settings and this host's WireGuard key.
    pub fn encryption(&self) -> Encryption<'_> {
        Encryption::new(&self.managers.wireguard, &self.cx)
    }

    /// Returns the operations that `account` may request without privileges.
    pub fn rootless<'a>(&'a self, account: &'a model::rootless::Account) -> Rootless<'a> {
        Rootless::new(&self.cx, &self.managers, account)
    }

    /// Returns a handle to the network policies.
    pub fn policies(&self) -> Policies<'_> {
        Policies::new(&self.managers.policy, &self.cx)
    }

    /// Returns the UDP ports of the unencrypted overlays in ascending order, or the default if there are no overlays.
    pub fn vxlan_ports(&self) -> Vec<u16> {
        limits::vxlan_ports(&self.cx)
    }

    /// Returns the size in bytes of the largest packet of the overlays, if they all set an MTU.
    pub fn largest_overlay_packet(&self, ipv6_underlay: bool) -> Option<u32> {
        limits::largest_overlay_packet(&self.cx, ipv6_underlay)
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.stop();
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("host", &self.cx.this_host.name).finish_non_exhaustive()
    }
}
