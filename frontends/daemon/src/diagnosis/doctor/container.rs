//! A local container from which a test sends its probes.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use engine::Outcome;
use explain::Family;
use explain::observation::{Link, Route};
use explain::query::ResolverConfig;
use model::dns::{DOCKER_RESOLVER, LAN_IPV4, LAN_IPV6};
use model::view::{EndpointView, Finding, NetworkView};
use model::{FindingCode, Subject};
use policy::Direction;

use crate::diagnosis::doctor::confirm::{Failure, Probe};
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::coverage::Outlet;
use crate::diagnosis::doctor::sender::Sender;

/// The most gateways and DNS servers that are remembered. Containers choose their own servers.
const MAX_RESPONDERS: usize = 4096;

pub(super) const FORBIDDEN: &str = "a network policy forbids the probe";
pub(super) const OTHER_INTERFACE: &str = "the container routes it through another interface";

/// An endpoint under test.
pub(super) struct Container<'a> {
    pub(super) cx: &'a RunContext<'a>,
    /// The name of the test.
    pub(super) test: &'static str,
    /// The code that the test reports.
    pub(super) code: FindingCode,
    pub(super) network: &'a NetworkView,
    pub(super) endpoint: &'a EndpointView,
    /// The index of the endpoint's interface.
    pub(super) link: u32,
    /// All interfaces of the container.
    pub(super) links: Vec<Link>,
}

impl<'a> Container<'a> {
    /// Prepares to test the endpoint `id`. Returns `None` if it is starting or gone, or if a known fault would already
    /// explain a finding with `code`.
    pub(super) fn open(cx: &'a RunContext<'a>, test: &'static str, code: FindingCode, id: &str) -> Option<Self> {
        let (network, endpoint) = cx.endpoint(id)?;
        if cx.diagnosis().explains(test, code, Subject::Endpoint, &endpoint.name) {
            return None;
        }

        if cx.has_concluded(test, &network.name) && cx.diagnosis().faults_of(test, id).is_empty() {
            return None;
        }

        let links = Sender::Container(endpoint).links();
        let address = endpoint.ips().next()?;
        let link = links.iter().find(|link| link.addresses.iter().any(|own| own.addr() == address))?.index;
        Some(Self { cx, test, code, network, endpoint, link, links })
    }

    pub(super) fn sender(&self) -> Sender<'a> {
        Sender::Container(self.endpoint)
    }

    /// Returns the time since the endpoint was created.
    pub(super) fn age(&self) -> Duration {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        now.saturating_sub(Duration::from_millis(self.endpoint.created.0))
    }

    /// Creates a finding about the container's network.
    pub(super) fn finding(&self, code: FindingCode, message: &str) -> Finding {
        Finding::new(code, Subject::Network, &self.network.name, message)
    }

    /// Reports a promise that seems broken, although there is no proof.
    pub(super) fn inconclusive(&self, message: &str) -> Outcome {
        if self.has_stopped() {
            return Outcome::NotApplicable;
        }
        Outcome::Confirmed(self.finding(FindingCode::CheckInconclusive, message).into())
    }

    /// Returns whether the container has lost the endpoint's interface since the test began.
    pub(super) fn has_stopped(&self) -> bool {
        !self.sender().links().iter().any(|link| link.index == self.link)
    }

    /// Tests that `sender` gets a reply from `to`, which users know as `name`.
    pub(super) fn ping(
        &self,
        sender: Sender<'_>,
        to: IpAddr,
        name: &str,
        probe: Probe,
        send: &dyn Fn() -> bool,
    ) -> Outcome {
        if send() {
            return Outcome::Passed;
        }

        let source = sender.name();
        let message = format!("{source} cannot reach {name} at {to}; hint: run `trunkline explain {source} {to}`");
        self.confirm(&Failure { probe, message, target: to, request: sender.request(to), retry: send })
    }

    /// Returns the `outcome` of a probe that leaves the host through the container's network, after recording it as
    /// evidence about that network.
    pub(super) fn through_network(&self, outlet: Outlet, outcome: Outcome) -> Outcome {
        self.cx.coverage.lock().record_probe(&self.network.name, outlet, &outcome);
        outcome
    }

    /// Returns whether the container's policies allow pings to or from `address`.
    pub(super) fn allows_ping(&self, direction: Direction, address: IpAddr) -> bool {
        if self.endpoint.policy.is_none() && self.cx.is_background() {
            return true;
        }
        self.cx.inventory().is_none_or(|all| explain::allows_ping(all, self.endpoint, direction, address))
    }

    /// Returns whether the container reaches `to` through this endpoint.
    pub(super) fn uses_endpoint(&self, to: IpAddr) -> bool {
        matches!(self.sender().route(to), Some(Route::Via { link, .. }) if link == self.link)
    }

    /// Returns the container's DNS settings, including those that only Docker knows.
    pub(super) fn resolver(&self) -> ResolverConfig {
        let mut config = self.sender().resolver();
        if let Some(namespace) = self.sender().open() {
            crate::diagnosis::explain::host::add_own_forwarders(self.cx.app, &namespace, &mut config);
        }
        config
    }

    /// Returns whether `server` is Trunkline's or Docker's.
    pub(super) fn is_forwarder(&self, server: IpAddr) -> bool {
        server == DOCKER_RESOLVER.ip()
            || server == LAN_IPV4
            || server == LAN_IPV6
            || self.cx.networks().iter().any(|network| network.name_servers.contains(&server))
    }

    /// Returns the type of the interface through which the container reaches the internet.
    pub(super) fn uplink_kind(&self, family: Family) -> Option<&str> {
        let Route::Via { link: index, .. } = self.sender().default_route(family)? else { return None };
        self.links.iter().find(|link| link.index == index).map(|link| link.kind.as_str())
    }

    /// Returns whether a gateway or a DNS server has responded on this network in an earlier check.
    pub(super) fn has_responded(&self, role: &'static str, address: IpAddr) -> bool {
        self.cx.app.responders.lock().contains(&(self.network.id.clone(), role, address))
    }

    pub(super) fn remember_response(&self, role: &'static str, address: IpAddr) {
        let mut responders = self.cx.app.responders.lock();
        if responders.len() >= MAX_RESPONDERS {
            responders.clear();
        }
        responders.insert((self.network.id.clone(), role, address));
    }
}
