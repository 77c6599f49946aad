//! The operations that only the code for Docker and Podman calls.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use ipnet::IpNet;
use model::dns::DockerContainer;
use model::view::{Finding, NetworkCreated};
use model::{Container, DriverKind, EndpointInterface, Name};

use crate::Error;
use crate::addresses::kept;
use crate::context::Context;
use crate::docker::create_network::RuntimeNetwork;
use crate::docker::grants::CreationId;
use crate::docker::handoff::{JoinedLink, RuntimeEndpoint};
use crate::docker::pool::{Pool, PoolRequest};
use crate::docker::ranges::DefinedRanges;
use crate::docker::runtime_names::BoundContainer;
use crate::docker::{
    create_network, dhcp_ipam, handoff, naming, pending_addresses, pending_pools, pool, ranges, remove_network,
    runtime_names, session, static_ipam,
};
use crate::endpoints::detach;
use crate::managers::set::Managers;
use crate::reconcile::repair;
use crate::registry::addresses::pools::PoolId;
use crate::registry::host_gateway::HostGateway;

/// A handle for the calls of Docker's plugins, and for what Docker and Podman know about their containers.
#[derive(Clone, Copy)]
pub struct Runtimes<'a> {
    pub(super) cx: &'a Context,
    pub(super) managers: &'a Managers,
}

impl Runtimes<'_> {
    /// Records what `host-gateway` stands for in Docker, so that its containers on a LAN can reach that address.
    pub fn set_host_gateway(self, gateway: &HostGateway) {
        repair::set_host_gateway(self.cx, self.managers, gateway);
    }

    /// Tells the DNS server about the names of Docker's containers, by ID. `None` removes a container.
    pub fn update_docker_directory(self, changes: BTreeMap<String, Option<DockerContainer>>) {
        self.managers.dns.update_directory(self.cx, changes);
        self.managers.deliver_changes(self.cx);
    }

    /// Releases the addresses that this host has kept for a stopped container, because its runtime has removed it.
    ///
    /// Unless it was a job with `--rm` (`is_automatic`), it may be recreated. It then keeps its DHCP leases, and other
    /// containers get its addresses only if there are no others.
    pub fn container_removed(self, id: &str, is_automatic: bool) {
        detach::container_removed(self.cx, self.managers, id, is_automatic);
    }

    /// Returns the IDs of the stopped Docker containers for which [`Self::container_removed`] is expected.
    pub fn stopped_containers(self) -> BTreeSet<String> {
        kept::stopped_docker_containers(self.cx)
    }

    /// Reports that some [stopped containers](Self::stopped_containers) were removed while the daemon was not watching.
    pub fn containers_missing(self, ids: &BTreeSet<String>) {
        kept::containers_missing(self.cx, ids);
    }

    /// Ends what an earlier Docker process left unfinished, because a new one has loaded the network driver `driver`,
    /// or the IPAM driver if that is `None`.
    pub fn runtime_started(self, driver: Option<DriverKind>) {
        session::start(self.cx, self.managers, driver);
    }

    /// Returns the IDs of the networks that an earlier Docker process may have died creating. Those that Docker does
    /// not have should be [unbound](Self::unbind_network).
    pub fn unfinished_networks(self) -> Vec<String> {
        session::unfinished_networks(self.cx)
    }

    /// Deletes the endpoints that `container` still has on the runtime's `network`, where it is asking for a new one.
    ///
    /// # Errors
    ///
    /// Fails if an endpoint cannot be deleted.
    pub fn delete_superseded_endpoints(self, network: &str, container: &model::Container) -> Result<(), Error> {
        session::delete_superseded(self.cx, self.managers, network, container)
    }

    /// Returns the name of the stopped container of this host that is the DHCP server of the runtime's `network`.
    pub fn stopped_dhcp_server(self, network: &str) -> Option<model::Name> {
        dhcp_ipam::stopped_server(self.cx, self.managers, network)
    }

    /// Replaces the problems that only the runtime's API reveals, which checks report along with the engine's own.
    pub fn set_runtime_findings(self, findings: Vec<Finding>) {
        self.cx.registry.lock().runtimes.findings = findings;
    }

    /// Returns the containers of a runtime's endpoints on this host, by the runtime's endpoint ID.
    pub fn bound_containers(self) -> BTreeMap<String, BoundContainer> {
        runtime_names::bound_containers(self.cx, self.managers)
    }

    /// Records the container and the DNS aliases of a runtime's endpoint. Ignores invalid aliases and unknown
    /// endpoints. Passing the container's `labels` confirms its identity.
    ///
    /// # Errors
    ///
    /// Fails if a store cannot be written. The caller should retry. During a known outage, the change applies to this
    /// host at once, and reaches the shared store later.
    pub fn name_endpoint(
        self,
        endpoint: &str,
        container: &Container,
        aliases: &[String],
        labels: Option<&BTreeMap<String, String>>,
    ) -> Result<(), Error> {
        runtime_names::name_endpoint(self.cx, self.managers, endpoint, container, aliases, labels)
    }

    /// Publishes ports on the addresses of a runtime's macvlan or ipvlan endpoint. Ignores all other endpoints.
    /// `is_lan_only` says that the container's other networks are internal, and thus cannot publish them on the host.
    ///
    /// # Errors
    /// Fails like [`Self::name_endpoint`].
    pub fn publish_ports(
        self,
        endpoint: &str,
        published: &[model::PublishedPorts],
        is_lan_only: bool,
    ) -> Result<(), Error> {
        crate::docker::withheld_ports::publish(self.cx, self.managers, endpoint, published, is_lan_only)
    }

    /// Returns the container ID of each local endpoint whose labels or DNS servers Podman may have.
    pub fn unlabeled_containers(self) -> BTreeMap<model::EndpointId, model::Name> {
        runtime_names::unlabeled_containers(self.cx)
    }

    /// Records the labels and `--dns` servers of an endpoint's container if they are known, and whether it has
    /// `CAP_NET_ADMIN`. Ignores unknown endpoints.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint's record cannot be written.
    pub fn describe_container(
        self,
        id: &model::EndpointId,
        labels: Option<&BTreeMap<String, String>>,
        net_admin: bool,
        dns_servers: Option<Vec<std::net::IpAddr>>,
    ) -> Result<(), Error> {
        runtime_names::describe_container(self.cx, self.managers, id, labels, net_admin, dns_servers)
    }

    /// Records the endpoints that Podman's API is not about to describe, so that their DNS queries do not wait for it.
    pub fn set_unanswered_containers(self, ids: &BTreeSet<model::EndpointId>) {
        self.managers.dns.set_unanswered(self.cx, ids);
    }

    /// Returns the Compose project of each of Podman's local endpoints, and whether the names in it are recorded.
    pub fn podman_project_members(self) -> Vec<(String, model::EndpointId, bool)> {
        crate::managers::dns::DnsManager::podman_project_members(self.cx)
    }

    /// Records the `names` in the project of an endpoint's container. Ignores unknown endpoints.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint's record cannot be written.
    pub fn record_project_names(self, id: &model::EndpointId, names: model::dns::ProjectNames) -> Result<(), Error> {
        runtime_names::identify(self.cx, self.managers, id, None, |mut endpoint| {
            endpoint.container.project_names = Some(names);
            endpoint
        })
    }

    /// Records the name of a runtime's network. A Trunkline network with a generated name and no endpoints takes it,
    /// or gives way to the network that has it.
    ///
    /// # Errors
    ///
    /// Fails if the network with that name has other settings. If the store is unreachable, the caller should retry.
    pub fn name_network(self, id: &str, name: &Name) -> Result<(), Error> {
        if let Some(renamed) = naming::name_network(self.cx, self.managers, id, name)? {
            repair::reconcile_network(self.cx, self.managers, &renamed);
        }
        Ok(())
    }

    /// Gives the network that was created for the runtime's network `id` the ranges that the runtime has recorded for
    /// it, if it has others. Running containers keep their addresses. Ignores all other networks.
    ///
    /// # Errors
    ///
    /// Fails if the network's record cannot be written. The caller should retry.
    pub fn correct_ranges(self, id: &str, defined: &DefinedRanges) -> Result<(), Error> {
        ranges::correct(self.cx, self.managers, id, defined)
    }

    /// Returns whether [`Self::correct_ranges`] would change anything.
    pub fn has_wrong_ranges(self, id: &str, defined: &DefinedRanges) -> bool {
        ranges::differ(self.cx, id, defined)
    }

    /// Maps a container runtime's network to a Trunkline network, which is created unless one with the requested name
    /// exists.
    ///
    /// # Errors
    ///
    /// Fails if the named network is missing or does not match the request. See also [`crate::Engine::create_network`].
    pub fn bind_network(self, request: &RuntimeNetwork) -> Result<NetworkCreated, Error> {
        create_network::bind_network(self.cx, self.managers, request)
    }

    /// Removes the mapping of a container runtime's network, and the Trunkline network if Docker created it and
    /// no host uses it any longer. Ignores unknown IDs.
    ///
    /// # Errors
    ///
    /// Fails if a store cannot be written. The next audit then completes the removal.
    pub fn unbind_network(self, id: &str) -> Result<(), Error> {
        remove_network::unbind_network(self.cx, self.managers, id)
    }

    /// Reserves an address pool for a new network, or returns the pool of an existing network.
    ///
    /// # Errors
    ///
    /// Fails if the subnet overlaps another network or no subnet is free.
    pub fn request_pool(self, request: &PoolRequest) -> Result<Pool, Error> {
        pool::request_pool(self.cx, request)
    }

    /// Returns whether [`Self::request_address`] chose `gateway` for `creation`, because the user named none.
    pub fn has_chosen_gateway(self, creation: Option<CreationId>, gateway: IpNet) -> bool {
        pending_addresses::has_chosen_gateway(self.cx, creation, gateway)
    }

    /// Releases an address pool. A pool that belongs to a network remains until the network is removed.
    ///
    /// # Errors
    ///
    /// Fails if the embedded store cannot be written.
    pub fn release_pool(self, id: &PoolId) -> Result<(), Error> {
        pending_pools::release_pool(self.cx, id)
    }

    /// Allocates `address`, or any free address if `None`, for a gateway or an endpoint. The result has the prefix
    /// length of the pool's subnet.
    ///
    /// # Errors
    ///
    /// Fails if the pool does not exist or is exhausted, or if the address is in use.
    pub fn request_address(self, id: &PoolId, address: Option<IpAddr>, gateway: bool) -> Result<IpNet, Error> {
        pool::request_address(self.cx, self.managers, id, address, gateway)
    }

    /// Allocates `address`, or any free address if `None`, for a container that is one of `candidates`. The list is
    /// empty if the container is unknown. A container gets its previous address if that is free.
    ///
    /// # Errors
    ///
    /// See [`Self::request_address`].
    pub fn request_container_address(
        self,
        id: &PoolId,
        address: Option<IpAddr>,
        candidates: &[Container],
    ) -> Result<IpNet, Error> {
        pool::request_container_address(self.cx, self.managers, id, address, candidates)
    }

    /// Obtains a DHCP lease for the next endpoint of the runtime's `network`, and returns its address. The lease ends
    /// unless [`Self::create_endpoint`] uses that address within the grace period.
    ///
    /// # Errors
    ///
    /// Fails if the runtime's network is not bound to a DHCP network, or no lease is obtained.
    pub fn lease_address(self, network: &str, request: &RuntimeEndpoint) -> Result<ipnet::Ipv4Net, Error> {
        handoff::lease_address(self.cx, self.managers, network, request)
    }

    /// Reserves a static address for the next endpoint of the runtime's DHCP `network`, and returns it with its prefix
    /// length.
    ///
    /// # Errors
    ///
    /// Fails if the runtime's network is not bound, or if the address is in use or not on the LAN.
    pub fn request_static_address(self, network: &str, address: Ipv4Addr) -> Result<IpNet, Error> {
        static_ipam::offer(self.cx, self.managers, network, address)
    }

    /// Gives up an address from [`Self::lease_address`] or [`Self::request_static_address`], unless an endpoint has
    /// used it.
    pub fn cancel_lease(self, network: &str, address: IpAddr) {
        dhcp_ipam::cancel(self.cx, self.managers, network, address);
        if let Err(error) = static_ipam::withdraw(self.cx, self.managers, network, address) {
            tracing::warn!(%address, %error, "failed to release a static address");
        }
    }

    /// Releases an address to its pool.
    ///
    /// # Errors
    ///
    /// Fails if a store cannot be written, in which case the address stays allocated.
    pub fn release_address(self, id: &PoolId, address: IpAddr) -> Result<(), Error> {
        pool::release_address(self.cx, self.managers, id, address)
    }

    /// Records an endpoint for a container runtime and returns its IP and MAC addresses.
    ///
    /// # Errors
    ///
    /// Fails if the runtime's network is not bound, an IP or MAC address is in use, or the store is unreachable and
    /// this host has no address to reuse.
    pub fn create_endpoint(
        self,
        network: &str,
        endpoint: &str,
        request: &RuntimeEndpoint,
    ) -> Result<EndpointInterface, Error> {
        handoff::create_endpoint(self.cx, self.managers, network, endpoint, request)
    }

    /// Creates an endpoint's interface, which the container runtime then moves into the namespace at `sandbox`.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint does not exist or the interface cannot be created. The endpoint is left unchanged.
    pub fn join_endpoint(self, endpoint: &str, sandbox: &Path) -> Result<JoinedLink, Error> {
        handoff::join_endpoint(self.cx, self.managers, endpoint, sandbox)
    }

    /// Applies policies and limits to an interface that the container runtime may have moved into its sandbox. Ignores
    /// unknown endpoints. A failure marks the endpoint as degraded.
    pub fn sync_endpoint(self, endpoint: &str) {
        handoff::sync_endpoint(self.cx, self.managers, endpoint);
    }

    /// Records that the container runtime is about to move an endpoint's interface back to the host. Ignores unknown
    /// endpoints.
    ///
    /// # Errors
    ///
    /// Fails if the embedded store cannot be written.
    pub fn leave_endpoint(self, endpoint: &str) -> Result<(), Error> {
        handoff::leave_endpoint(self.cx, endpoint)
    }

    /// Deletes a container runtime's endpoint and its interface. Ignores unknown endpoints.
    ///
    /// # Errors
    ///
    /// Fails if the interface or the record cannot be removed, in which case the endpoint remains.
    pub fn delete_endpoint(self, endpoint: &str) -> Result<(), Error> {
        handoff::delete_endpoint(self.cx, self.managers, endpoint)
    }
}
