//! Finds problems and reports them, for `trunkline check`, `status` and the metrics. Start with [`check`].
//!
//! [`check`] compares the records with the kernel and collects the findings of the managers. [`check_host`] covers the
//! store and the underlay, and [`settled`] leaves out what is only an operation in progress. [`crate::findings`]
//! builds the messages that several modules share.
//!
//! The daemon schedules the tests, and uses [`Diagnosis`] for those that need the engine's state, such as [`switch`]
//! and [`peer_tunnels`]. All outcomes go to the [board](crate::managers::board), which hides those that are only
//! symptoms of another. [`status`] and [`metrics`] summarize the host.
//!
//! Repairs belong to [`crate::reconcile`].

pub(crate) mod check;
mod check_host;
pub(crate) mod metrics;
pub(crate) mod peer_tunnels;
mod settled;
pub(crate) mod status;
mod switch;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use model::view::{Finding, HostView, StoreState};
use model::{EndpointId, FindingCode, HostId, NetworkId, Problem, Subject};
use plan::routed::Uplink;

use crate::Error;
use crate::context::Context;
use crate::diagnosis::peer_tunnels::Tunnels;
use crate::docker::{binding, runtime_names};
use crate::interfaces::replacement::Replacements;
use crate::managers::board::outcome::{Fault, Outcome};
use crate::managers::dhcp::server_check;
use crate::managers::probe::duplicates::DuplicateMac;
use crate::managers::set::Managers;
use crate::networks::{podman, uplink};
use crate::views::hosts;

/// A handle to the board and to the engine's part of the tests. A test is identified by its name, and its subjects by
/// IDs of its own choice.
#[derive(Clone, Copy)]
pub struct Diagnosis<'a> {
    cx: &'a Context,
    managers: &'a Managers,
}

/// The board.
impl<'a> Diagnosis<'a> {
    pub(crate) fn new(cx: &'a Context, managers: &'a Managers) -> Self {
        Self { cx, managers }
    }

    /// Returns one finding for each cause, including warnings.
    pub fn findings(self) -> Vec<Finding> {
        self.managers.board.findings(self.cx)
    }

    /// Returns the findings that are not warnings, which every view shows.
    pub fn problems(self) -> Vec<Finding> {
        self.findings().into_iter().filter(|finding| !finding.code.is_warning()).collect()
    }

    /// Returns the problems and the warnings that keep a view from calling this host healthy.
    pub fn concerns(self) -> Vec<Finding> {
        self.findings().into_iter().filter(|finding| !finding.code.is_advice()).collect()
    }

    /// Fills in [`HostView::problems`] for all `hosts` of the cluster.
    pub fn with_problems(self, mut hosts: Vec<HostView>) -> Vec<HostView> {
        hosts::add_problems(self.cx, &mut hosts, &self.problems());
        hosts
    }

    /// Records the outcome of a test that began at `started`, unless a later one has finished first.
    pub fn record(self, test: &'static str, subject: &str, started: Instant, outcome: Outcome) {
        self.managers.board.record(self.cx, test, subject, started, outcome);
    }

    /// Has the background run `test` for `subject` soon.
    pub fn suspect(self, test: &'static str, subject: &str) {
        self.managers.board.suspect(test, subject);
    }

    /// Returns the subjects of `test` that have failed since they last passed, least recently tested first.
    pub fn suspects(self, test: &str) -> Vec<String> {
        self.managers.board.suspects(test)
    }

    /// Returns the faults that `test` has reported for `subject`, whether or not they have a known cause.
    pub fn faults_of(self, test: &'static str, subject: &str) -> Vec<Fault> {
        self.managers.board.faults_of(test, subject)
    }

    /// Returns the time since the latest `test` of `subject` began, or `None` if there was none lately.
    pub fn age(self, test: &'static str, subject: &str) -> Option<Duration> {
        self.managers.board.age(test, subject)
    }

    /// Returns whether a fault from a test other than `test` would explain a finding with `code` about the object.
    pub fn explains(self, test: &str, code: FindingCode, object: Subject, name: &str) -> bool {
        self.managers.board.explains(self.cx, test, code, object, name)
    }

    /// Returns whether a test other than `test` has reported the problem of `finding`.
    pub fn is_known(self, test: &str, finding: &Finding) -> bool {
        self.managers.board.is_known(self.cx, test, finding)
    }

    /// Returns whether the engine is stopping.
    pub fn is_stopping(self) -> bool {
        self.cx.threads.is_stopping()
    }

    /// Sleeps for `time`. Returns `false` early if the engine stops.
    pub fn sleep(self, time: Duration) -> bool {
        self.managers.board.sleep(time)
    }
}

/// The audits and probes.
impl Diagnosis<'_> {
    /// Compares this host's records with its kernel, without reading the shared store.
    ///
    /// # Errors
    ///
    /// Fails if the kernel or the embedded store cannot be read.
    pub fn audit_host(self) -> Result<Vec<Finding>, Error> {
        check::audit_host(self.cx, self.managers)
    }

    /// Looks for invalid, missing and orphaned records in the whole store. Finds none during an outage.
    ///
    /// # Errors
    ///
    /// Fails if the store rejects a read.
    pub fn audit_records(self) -> Result<Vec<Finding>, Error> {
        check::audit_records(self.cx, self.managers)
    }

    /// Asks the members of a managed cluster for the state of their etcd.
    pub fn audit_members(self) -> Vec<Finding> {
        self.cx.config.store_monitor.as_ref().map(|monitor| monitor.findings()).unwrap_or_default()
    }

    /// Returns whether a member of a managed cluster may be down, without using the network.
    pub fn doubts_members(self) -> bool {
        let Some(monitor) = &self.cx.config.store_monitor else { return false };
        self.cx.records.outage().is_some() || !monitor.local_findings().is_empty()
    }

    /// Returns whether one of Docker's networks on this host uses `network`.
    pub fn is_in_docker(self, network: &NetworkId) -> bool {
        self.cx.registry.lock().runtimes.bindings.values().any(|binding| binding.network == *network)
    }

    /// Returns how to move the networks on `parent` to the interface that has the default route, if there is one that
    /// may lead to the same LAN.
    pub fn replacement_advice(self, parent: &str) -> Option<String> {
        Replacements::read(self.cx).ok()?.advice(self.cx, &parent.parse().ok()?)
    }

    /// Probes the LAN again for the MAC addresses that another machine was found to share with this host's containers,
    /// and returns those that it still uses.
    pub fn duplicate_macs(self) -> Vec<DuplicateMac> {
        self.managers.probe.confirm_duplicates(self.cx)
    }

    /// Returns one of the MAC addresses that prove this host to be the copy of another one, even if that is off now.
    pub fn proof_of_copy(self) -> Option<DuplicateMac> {
        self.managers.probe.proof_of_copy(self.cx)
    }

    /// Returns the DNS servers that `podman network update --dns-add` has given to the Trunkline network `network`,
    /// each with Podman's name of that network.
    pub fn servers_added_in_podman(self, network: &str) -> Vec<(String, IpAddr)> {
        podman::added_dns_servers(network)
    }

    /// Returns the IDs of the networks in this host's Docker, each with the Trunkline network that it uses.
    pub fn docker_networks(self) -> Vec<(String, NetworkId)> {
        let bound = runtime_names::bound_networks(self.cx).into_iter();
        bound
            .filter_map(|docker| Some((docker.id.clone(), binding::bound_network(self.cx, &docker.id).ok()?.id)))
            .collect()
    }

    /// Lists the hosts that have endpoints on any network.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read.
    pub fn hosts_with_endpoints(self) -> Result<BTreeSet<HostId>, Error> {
        hosts::hosts_with_endpoints(self.cx)
    }

    /// Returns the names of the Podman containers that keep exiting, which is known without asking Podman.
    pub fn restarting_containers(self) -> BTreeSet<String> {
        self.cx.restarts.names(Instant::now())
    }

    /// Returns the number of endpoints on this host.
    pub fn endpoint_count(self) -> usize {
        self.cx.registry.lock().endpoints.len()
    }

    /// Returns the names of the parent interfaces that have local endpoints and allow probes.
    pub fn probed_parents(self) -> BTreeSet<String> {
        switch::parents(self.cx)
    }

    /// Returns this host's endpoints on ipvlan L3 and L3S networks.
    pub fn routed_endpoints(self) -> Vec<EndpointId> {
        let registry = self.cx.registry.lock();
        let routed = registry.ready_networks().filter(|network| network.settings.driver.is_routed());
        routed.flat_map(|network| registry.endpoints.on(&network.id)).map(|endpoint| endpoint.id.clone()).collect()
    }

    /// Returns the parent of a routed network in each of its address families, if its traffic should leave the host.
    ///
    /// # Errors
    ///
    /// Fails if the network does not exist, or the kernel cannot be read.
    pub fn uplinks(self, network: &NetworkId) -> Result<Vec<Uplink>, Error> {
        let network = self.cx.registry.lock().network(network.as_str())?.clone();
        uplink::of_network(self.cx, &network)
    }

    /// Returns whether `parent` is known to be a dummy interface, or a VLAN on one.
    pub fn rests_on_dummy(self, parent: &str) -> bool {
        let Ok(name) = parent.parse() else { return false };
        let Ok(Some(link)) = self.cx.kernel.host_link(&name) else { return false };
        uplink::rests_on_dummy(self.cx, &link).unwrap_or(false)
    }

    /// Returns the newest endpoint on `parent` and its gateway, if containers there use the host's MAC address.
    pub fn gateway_of_shared_mac(self, parent: &str) -> Option<(EndpointId, IpAddr)> {
        switch::gateway_of_shared_mac(self.cx, parent)
    }

    /// Tests whether the gateway on the LAN of `parent` responds to the MAC addresses of containers.
    pub fn probe_switch(self, parent: &str) -> Outcome {
        switch::probe(self.cx, self.managers, parent)
    }

    /// Returns the IDs of the DHCP networks that have local endpoints, or that no server has answered yet.
    pub fn leased_networks(self) -> BTreeSet<String> {
        server_check::leased_networks(self.cx)
    }

    /// Tests whether any DHCP server responds on the LAN of the network with the ID `network`.
    pub fn probe_dhcp_server(self, network: &str) -> Outcome {
        self.managers.dhcp.check_server(self.cx, network).unwrap_or(Outcome::NotApplicable)
    }

    /// Probes the gateway of a DHCP network, and confirms its leases if that has stopped or resumed responding. Returns
    /// whether it responds, or `None` if it cannot be probed.
    pub fn probe_leased_gateway(self, network: &str) -> Option<bool> {
        self.managers.dhcp.check_gateway(self.cx, network)
    }

    /// Returns the upstream servers that the DNS server has found to be unresponsive.
    pub fn unresponsive_upstreams(self) -> Vec<SocketAddr> {
        self.managers.dns.unresponsive_upstreams()
    }

    /// Returns how this host exchanges overlay traffic with `host`, or `None` if it does not or that host is down.
    pub fn tunnels_to(self, host: &HostId) -> Option<Tunnels> {
        peer_tunnels::tunnels_to(self.cx, host)
            .filter(|tunnels| !tunnels.vxlan.is_empty() || tunnels.wireguard.is_some())
    }

    /// Returns whether the store is reachable, and has a lease of `host`.
    pub fn holds_lease(self, host: &HostId) -> bool {
        let has_store = matches!(self.cx.records.store_state(), StoreState::Reachable { .. });
        has_store && self.cx.registry.lock().hosts.get(host).is_some_and(|known| known.missing_since.is_none())
    }

    /// Returns the longest time for which a lease outlives its host. Consul keeps a session for twice its TTL.
    pub fn lease_lifetime(self) -> Duration {
        2 * self.cx.config.lease_ttl
    }

    /// Sends an echo request of at least `size` bytes before encryption through WireGuard. Returns `None` if `host` is
    /// not a peer.
    pub fn probe_wireguard(self, host: &HostId, size: u32, timeout: Duration) -> Option<Result<(), Problem>> {
        self.managers.wireguard.probe_peer_with_size(self.cx, host, size, timeout)
    }
}
