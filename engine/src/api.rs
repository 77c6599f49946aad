//! The engine's public API. Each method delegates to an operation or a manager.

use crate::Error;
use crate::caller::Caller;
use crate::config::EngineConfig;
use crate::context::Context;
use crate::events::Follower;
use crate::gossip::{Gossip, GossipKey};
use crate::host::addresses::may_be_anothers;
use crate::host::test_link::{TestLink, open_test_link};
use crate::managers::dns::names::{NameFollower, list_names, name_listeners};
use crate::managers::overlay::Counters;
use crate::managers::overlay::gossip::{answer_peer_lookup, heard_event};
use crate::managers::overlay::limits::vxlan_ports;
use crate::managers::overlay::peer_view::list_peers;
use crate::managers::set::Managers;
use crate::ops::attach::pipeline::connect_for;
use crate::ops::cluster::eviction::{force_remove_host, remove_host};
use crate::ops::cluster::registration::set_address;
use crate::ops::docker::endpoint::{
    EngineEndpoint, JoinedLink, create_endpoint, delete_endpoint, join_endpoint, leave_endpoint,
};
use crate::ops::docker::names::{endpoints_of, name_endpoint};
use crate::ops::docker::network::{EngineNetwork, bind_network, unbind_network};
use crate::ops::docker::pool::{
    Pool, PoolRequest, name_address, release_address, release_pool, request_address, request_pool,
};
use crate::ops::endpoint::detach::disconnect_for;
use crate::ops::export::export;
use crate::ops::metrics::{Gauges, gauges};
use crate::ops::network::create::{create_network, plan_network};
use crate::ops::network::remove::{force_remove_network, prune_networks, remove_network};
use crate::ops::reconcile::audit::gc;
use crate::ops::reconcile::check::check;
use crate::ops::reconcile::check_network::{check_network, collect_endpoints};
use crate::ops::sandbox::{create_sandbox, remove_sandbox, sandbox_exited};
use crate::ops::status::status;
use crate::ops::view::hosts::list_hosts;
use crate::ops::view::objects::{get_network, get_sandbox, list_endpoints, list_networks, list_sandboxes};
use crate::ops::view::parents::list_parents;
use crate::registry::pools::PoolId;
use crate::start::{start_engine, stop_engine};
use ipnet::IpNet;
use kernel::{Kernel, Netns};
use model::dns::DnsListener;
use model::request::{CheckRequest, CollectRequest, ConnectRequest, ExitReport, SandboxRequest, Target};
use model::view::{
    Collected, DryRun, EndpointView, Event, Finding, HostView, NameView, NetworkCheck, NetworkCreated, NetworkView,
    ParentView, PeerView, Pruned, SandboxView, Status, StoreState,
};
use model::{EndpointInterface, NetworkSpec, Runtime, Timestamp};
use plan::TestEnd;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use store::Store;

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
        let (cx, managers) = start_engine(&config, kernel, local, Vec::new())?;
        Ok(Arc::new(Self { cx, managers }))
    }

    /// Stops the background threads and ends all subscriptions. Interfaces stay in place.
    pub fn stop(&self) {
        stop_engine(&self.cx, &self.managers);
    }

    /// Subscribes to the names and addresses of endpoints: first a snapshot, then every change.
    pub fn follow_names(&self) -> NameFollower {
        NameFollower::new(&self.managers.dns, &self.cx)
    }

    /// The events kept that happened at `since` or later.
    pub fn events_since(&self, since: Timestamp) -> Vec<Arc<Event>> {
        self.cx.events.since(since)
    }

    /// How many events there were since the start, by object and action.
    pub fn event_counts(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.cx.events.counts()
    }

    /// The events kept that happened at `since` or later, none of them without it, and those from now on, until the
    /// engine stops.
    pub fn follow_events(&self, since: Option<Timestamp>) -> (Vec<Arc<Event>>, Follower) {
        self.cx.events.follow(since)
    }

    /// The key that hosts of the shared store sign their gossip with. None: the store could not be asked yet.
    pub fn gossip_key(&self) -> Option<GossipKey> {
        self.cx.registry.lock().sync.gossip_key()
    }

    /// This host's address on the underlay.
    pub fn vtep(&self) -> Option<IpAddr> {
        self.cx.this_host.vtep()
    }

    /// An overlay's peers beside what the kernel has, with what differs marked.
    ///
    /// # Errors
    /// There is no such network, or the kernel's tables cannot be read.
    pub fn peers(&self, reference: &str) -> Result<Vec<PeerView>, Error> {
        self.managers.deliver_changes(&self.cx);
        list_peers(&self.managers.overlay, &self.cx, reference)
    }

    /// Joins the engine to the gossip; once.
    pub fn attach_gossip(&self, gossip: Box<dyn Gossip>) {
        self.cx.gossip.set(gossip);
    }

    /// What happened since the start.
    pub fn counters(&self) -> Counters {
        self.managers.overlay.counters()
    }

    /// The revision of the shared store up to which this host has seen everything; none: there is no such store.
    pub fn seen_revision(&self) -> Option<u64> {
        self.cx.records.watched_revision()
    }

    /// Whether the store answers.
    pub fn store_state(&self) -> StoreState {
        self.cx.records.store_state()
    }

    /// The run directory. Below it `trunkline run` keeps the output of detached commands.
    pub fn run_dir(&self) -> &std::path::Path {
        self.cx.intents.path()
    }

    /// Whether another host may have this address: not this one, whose services it would be led to.
    pub fn may_be_anothers(&self, address: IpAddr) -> bool {
        may_be_anothers(&self.cx, address)
    }

    /// Makes this host's end of a link to another one.
    ///
    /// # Errors
    /// [`Error::Kernel`]: the kernel refuses it, because another product has the UDP port, say.
    pub fn open_test_link(&self, end: &TestEnd) -> Result<TestLink, Error> {
        open_test_link(&self.cx, end)
    }

    /// Writes the records that hosts share ([`store::transfer::export`]); how many.
    ///
    /// # Errors
    /// The store cannot be read, or `to` cannot be written to.
    pub fn export(&self, to: impl Write) -> Result<usize, Error> {
        export(&self.cx, to)
    }

    /// What there is now.
    pub fn gauges(&self) -> Gauges {
        gauges(&self.cx, &self.managers)
    }

    /// Makes a network, and the parent that it asks for.
    ///
    /// # Errors
    /// The specification is wrong, its name or subnet is taken, the parent cannot carry it, or the kernel or the store
    /// refuses. Nothing is left of the network then.
    pub fn create_network(&self, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
        create_network(&self.cx, &self.managers, spec)
    }

    /// What `create_network` would do.
    ///
    /// # Errors
    /// As those of [`Engine::create_network`], as far as they can be foreseen.
    pub fn plan_network(&self, spec: &NetworkSpec) -> Result<DryRun, Error> {
        plan_network(&self.cx, &self.managers, spec)
    }

    /// Removes a network that has no endpoints, and the parents that nothing else needs. One that an engine's network
    /// stands on is the engine's to remove.
    ///
    /// # Errors
    /// There is no such network, it has endpoints, an engine's network stands on it, or the store is away.
    pub fn remove_network(&self, reference: &str) -> Result<NetworkView, Error> {
        remove_network(&self.cx, &self.managers, reference)
    }

    /// The same, whatever stands on it.
    ///
    /// # Errors
    /// The same, but for engines' networks.
    pub fn force_remove_network(&self, reference: &str) -> Result<NetworkView, Error> {
        force_remove_network(&self.cx, &self.managers, reference)
    }

    /// Removes every network that has no endpoints, but those that an engine's networks stand on: its stopped
    /// containers want them back.
    ///
    /// # Errors
    /// The store is away. What keeps a single network from being removed is in the answer.
    pub fn prune_networks(&self) -> Result<Pruned, Error> {
        prune_networks(&self.cx, &self.managers)
    }

    /// Versions, counts, missing kernel modules, and what is not as declared.
    pub fn status(&self) -> Status {
        status(&self.cx, &self.managers)
    }

    /// Attaches a namespace to a network, for root.
    ///
    /// # Errors
    /// Those of [`Engine::connect_for`].
    pub fn connect(&self, network: &str, request: &ConnectRequest) -> Result<EndpointView, Error> {
        self.connect_for(Caller::ROOT, network, request)
    }

    /// Attaches a namespace to a network.
    ///
    /// # Errors
    /// There is no such network or namespace, the caller may not name it, what is asked for is taken, or the kernel or
    /// the store refuses. Nothing is left of the endpoint then.
    pub fn connect_for(&self, caller: Caller, network: &str, request: &ConnectRequest) -> Result<EndpointView, Error> {
        connect_for(&self.cx, &self.managers, caller, network, request)
    }

    /// Detaches a namespace from a network, for root.
    ///
    /// # Errors
    /// Those of [`Engine::disconnect_for`].
    pub fn disconnect(&self, network: &str, target: &Target) -> Result<EndpointView, Error> {
        self.disconnect_for(Caller::ROOT, network, target)
    }

    /// Detaches a namespace from a network.
    ///
    /// # Errors
    /// There is no such endpoint, the caller may not name it, or its link cannot be removed: it is still there then,
    /// and the next audit tries again.
    pub fn disconnect_for(&self, caller: Caller, network: &str, target: &Target) -> Result<EndpointView, Error> {
        disconnect_for(&self.cx, &self.managers, caller, network, target)
    }

    /// Knows a process by name and attaches it; on an error nothing is kept.
    ///
    /// # Errors
    /// The name is taken, the process is not the caller's or has ended, or this host's own store cannot be written.
    pub fn create_sandbox(&self, caller: Caller, request: &SandboxRequest) -> Result<SandboxView, Error> {
        create_sandbox(&self.cx, &self.managers, caller, request)
    }

    /// Notes that a sandbox's command ended, and takes its endpoints away.
    ///
    /// # Errors
    /// There is no such sandbox, it is another user's, or this host's own store cannot be written.
    pub fn sandbox_exited(&self, caller: Caller, reference: &str, report: &ExitReport) -> Result<SandboxView, Error> {
        sandbox_exited(&self.cx, &self.managers, caller, reference, report)
    }

    /// Forgets a sandbox whose command has ended.
    ///
    /// # Errors
    /// There is no such sandbox, it is another user's, it runs, or an endpoint of its cannot be removed.
    pub fn remove_sandbox(&self, caller: Caller, reference: &str) -> Result<SandboxView, Error> {
        remove_sandbox(&self.cx, &self.managers, caller, reference)
    }

    /// The endpoints that an engine has here, by the engine's own identifiers.
    pub fn endpoints_of(&self, engine: Runtime) -> Vec<String> {
        endpoints_of(&self.cx, engine)
    }

    /// Has an engine's endpoint answer to these names, and no others; those that no endpoint can have are left out. One
    /// that is not known is gone.
    ///
    /// # Errors
    /// The store is away, or does not know the endpoint yet: to be tried again.
    pub fn name_endpoint(&self, engine: Runtime, endpoint: &str, names: &[String]) -> Result<(), Error> {
        name_endpoint(&self.cx, engine, endpoint, names)
    }

    /// Has an engine's network stand for one of ours, which is made unless it is to exist.
    ///
    /// # Errors
    /// The network that is to exist does not, or is another one than is asked for; else those of
    /// [`Engine::create_network`].
    pub fn bind_network(&self, engine: Runtime, asked: &EngineNetwork) -> Result<NetworkCreated, Error> {
        bind_network(&self.cx, &self.managers, engine, asked)
    }

    /// An engine removes a network. What was made for it goes; one that is not known was gone before.
    ///
    /// # Errors
    /// It has endpoints, or a store cannot be written.
    pub fn unbind_network(&self, engine: Runtime, id: &str) -> Result<(), Error> {
        unbind_network(&self.cx, &self.managers, engine, id)
    }

    /// A pool for a network to come, or of one that exists.
    ///
    /// # Errors
    /// The subnet overlaps another network's, or none is free.
    pub fn request_pool(&self, request: &PoolRequest) -> Result<Pool, Error> {
        request_pool(&self.cx, request)
    }

    /// Gives a pool back. One that is a network's goes with the network.
    ///
    /// # Errors
    /// This host's own store cannot be written.
    pub fn release_pool(&self, id: &PoolId) -> Result<(), Error> {
        release_pool(&self.cx, id)
    }

    /// An address of a pool, with the subnet's prefix length: this one, or any; for a gateway, or for an endpoint.
    ///
    /// # Errors
    /// There is no such pool, the address is taken, or none is free.
    pub fn request_address(
        &self,
        engine: Runtime,
        id: &PoolId,
        address: Option<IpAddr>,
        gateway: bool,
    ) -> Result<IpNet, Error> {
        request_address(&self.cx, &self.managers, engine, id, address, gateway)
    }

    /// Notes what the container is called that an address was asked for: its endpoint comes without a name. What is no
    /// name is passed over, and so is one for an address that is not waiting for its endpoint.
    pub fn name_address(&self, id: &PoolId, address: IpAddr, name: &str) {
        name_address(&self.cx, id, address, name)
    }

    /// Gives an address back.
    ///
    /// # Errors
    /// A store cannot be written: the address is still taken.
    pub fn release_address(&self, id: &PoolId, address: IpAddr) -> Result<(), Error> {
        release_address(&self.cx, id, address)
    }

    /// Makes the record of an engine's endpoint on a network of the engine's; what it has.
    ///
    /// # Errors
    /// No network stands for the engine's, the addresses or the MAC are taken, or the store is away and this host holds
    /// none.
    pub fn create_endpoint(
        &self,
        engine: Runtime,
        network: &str,
        endpoint: &str,
        wish: &EngineEndpoint,
    ) -> Result<EndpointInterface, Error> {
        create_endpoint(&self.cx, &self.managers, engine, network, endpoint, wish)
    }

    /// Makes an endpoint's link, for the engine to move it into the namespace of this file.
    ///
    /// # Errors
    /// There is no such endpoint, or the kernel refuses its link: then it is as it was.
    pub fn join_endpoint(&self, engine: Runtime, endpoint: &str, sandbox: &Path) -> Result<JoinedLink, Error> {
        join_endpoint(&self.cx, &self.managers, engine, endpoint, sandbox)
    }

    /// The engine is about to bring an endpoint's link back. One that is not known was gone before.
    ///
    /// # Errors
    /// This host's own store cannot be written.
    pub fn leave_endpoint(&self, engine: Runtime, endpoint: &str) -> Result<(), Error> {
        leave_endpoint(&self.cx, engine, endpoint)
    }

    /// Takes an engine's endpoint away, wherever its link is. One that is not known was gone before.
    ///
    /// # Errors
    /// The link cannot be removed, or the record of it: the endpoint is still there.
    pub fn delete_endpoint(&self, engine: Runtime, endpoint: &str) -> Result<(), Error> {
        delete_endpoint(&self.cx, &self.managers, engine, endpoint)
    }

    /// Takes away what nobody owns any more: endpoints of sandboxes that are gone, and what unfinished
    /// operations left. Also repairs or removes invalid records. With `dry_run` only tells.
    ///
    /// # Errors
    /// Something cannot be removed; the rest is.
    pub fn gc(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        gc(&self.cx, &self.managers, dry_run)
    }

    /// What differs between the store, the address plan and the kernel. Changes nothing.
    ///
    /// # Errors
    /// The kernel or a store cannot be read.
    pub fn check(&self) -> Result<Vec<Finding>, Error> {
        check(&self.cx, &self.managers)
    }

    /// Compares a network, and one endpoint of it if asked for, with the kernel.
    ///
    /// # Errors
    /// There is no such network or endpoint, or the kernel cannot be read. What differs is in the answer.
    pub fn check_network(&self, reference: &str, request: &CheckRequest) -> Result<NetworkCheck, Error> {
        check_network(&self.cx, &self.managers, reference, request)
    }

    /// Detaches the endpoints of an engine on a network of this host that it does not name. One that can't be
    /// detached keeps none of the others; what went, and what is still to go with the reason.
    ///
    /// # Errors
    /// There is no such network. What could not be detached is in the answer.
    pub fn collect_endpoints(&self, reference: &str, request: &CollectRequest) -> Result<Collected, Error> {
        collect_endpoints(&self.cx, &self.managers, reference, request)
    }

    /// The hosts that share the store, by name.
    pub fn hosts(&self) -> Vec<HostView> {
        list_hosts(&self.cx)
    }

    /// All networks, by name.
    pub fn networks(&self) -> Vec<NetworkView> {
        list_networks(&self.cx, &self.managers)
    }

    /// A network by its name or identifier.
    ///
    /// # Errors
    /// No network has this name or identifier, or the first digits are those of several.
    pub fn network(&self, reference: &str) -> Result<NetworkView, Error> {
        get_network(&self.cx, &self.managers, reference)
    }

    /// All endpoints, of every host that shares the store, the oldest first.
    pub fn endpoints(&self) -> Vec<EndpointView> {
        list_endpoints(&self.cx, &self.managers)
    }

    /// All sandboxes, the oldest first.
    pub fn sandboxes(&self) -> Vec<SandboxView> {
        list_sandboxes(&self.cx, &self.managers)
    }

    /// A sandbox by its name or identifier.
    ///
    /// # Errors
    /// No sandbox has this name or identifier, or the first digits are those of several.
    pub fn sandbox(&self, reference: &str) -> Result<SandboxView, Error> {
        get_sandbox(&self.cx, &self.managers, reference)
    }

    /// The host's links that could be parents, by name.
    ///
    /// # Errors
    /// The kernel's links cannot be listed.
    pub fn parents(&self) -> Result<Vec<ParentView>, Error> {
        list_parents(&self.cx)
    }

    /// Releases everything that a host which will not come back holds: endpoints, addresses, its record.
    ///
    /// # Errors
    /// No host has this name, it is this one, it still lives, or the store is away.
    pub fn remove_host(&self, reference: &str) -> Result<HostView, Error> {
        remove_host(&self.cx, reference)
    }

    /// The same of a host that may be there still, without its daemon.
    ///
    /// # Errors
    /// The same, but for one that lives.
    pub fn force_remove_host(&self, reference: &str) -> Result<HostView, Error> {
        force_remove_host(&self.cx, reference)
    }

    /// This host has another address on the underlay, such as after a DHCP renewal: the others are told, and its
    /// overlays send from there.
    pub fn set_address(&self, vtep: IpAddr, gossip: Option<SocketAddr>) {
        set_address(&self.cx, &self.managers, vtep, gossip)
    }

    /// The names of all endpoints, on every host, for whoever resolves them.
    pub fn names(&self) -> Vec<NameView> {
        list_names(&self.cx)
    }

    /// Where the endpoints of this host's networks ask for names, each with the namespace that it is in.
    pub fn name_listeners(&self) -> Vec<(DnsListener, Netns)> {
        name_listeners(&self.cx)
    }

    /// A signed user event of another member. While the store answers, its watch tells the same and more; only while
    /// it is away are the tables changed by it.
    pub fn heard_event(&self, name: &str, payload: &[u8]) {
        heard_event(&self.managers.overlay, &self.cx, name, payload)
    }

    /// The answer to another member's `peerlookup`; none: this host does not know.
    pub fn answer_peer_lookup(&self, payload: &[u8]) -> Option<Vec<u8>> {
        answer_peer_lookup(&self.cx, payload)
    }

    /// The UDP ports of the overlays that hosts of this store share, the lowest first; if there are none, the usual
    /// one.
    pub fn vxlan_ports(&self) -> Vec<u16> {
        vxlan_ports(&self.cx)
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
