//! Tests a network with a temporary container, which gets a real lease and is then probed by `trunkline check`.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use api::{Client, call};
use ipnet::IpNet;
use model::view::{EndpointView, Finding, NetworkView};
use model::{FindingCode, Subject};
use serde::Serialize;

use super::report::Report;
use super::{Args, remedy};
use crate::cluster::with_progress;
use crate::error::Error;
use crate::run::idle::IdleContainer;
use crate::session::Session;

/// Time for a router advertisement and duplicate address detection.
const IPV6_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The findings that make the network useless. Any other leaves containers reachable from the LAN, and is a warning.
const FATAL: [FindingCode; 5] = [
    FindingCode::DhcpServerUnreachable,
    FindingCode::GatewayUnreachable,
    FindingCode::MacAddressFiltered,
    FindingCode::ParentDown,
    FindingCode::ParentNoCarrier,
];

/// What the test container got.
#[derive(Debug, Serialize)]
pub(super) struct TestResult {
    /// The container's IP addresses, IPv4 first.
    pub(super) addresses: Vec<IpNet>,
    /// The server that granted the lease, or `None` if the network does not use DHCP.
    pub(super) dhcp_server: Option<Ipv4Addr>,
    /// Whether `trunkline check` had nothing to report about the network.
    pub(super) check_passed: bool,
}

/// A test that has succeeded. Dropping it removes the container and releases its lease.
pub(super) struct Trial {
    _container: IdleContainer,
}

impl Trial {
    /// Tests `network`, and adds the result and any warnings to `report`.
    pub(super) fn run(
        args: &Args,
        session: &Session,
        network: &NetworkView,
        report: &mut Report,
    ) -> Result<Self, Error> {
        let mut daemon = session.daemon()?;
        // The name determines the DHCP identity, so every run on this host is the same client.
        let host = daemon.send(&call::status())?.host;
        let name =
            format!("{}{}", model::setup::CONTAINER_PREFIX, host.as_ref().map_or("test", |host| host.id.short()));
        let container =
            with_progress("Requesting an IP address", || IdleContainer::start(session, &name, network.id.as_str()))?;

        // A host of a cluster selects its parent interface for its first container.
        let network = daemon.send(&call::network(network.id.as_str()))?;
        let endpoint = with_progress("Waiting for IPv6", || configured_endpoint(&mut daemon, &network, &name))?;

        let mut findings = with_progress("Testing traffic", || daemon.send(&call::check()))?.findings;
        findings.retain(|finding| concerns(finding, &network, &name));
        if let Some(fatal) =
            findings.iter().find(|finding| finding.object != Subject::Endpoint && FATAL.contains(&finding.code))
        {
            return Err(remedy::explain(args, &mut daemon, &network.parent, fatal.clone()));
        }

        report.warnings.extend(findings.iter().map(Finding::message));
        // A check skips the probes that a known problem would prevent.
        if findings.iter().any(|finding| finding.code.is_fault()) {
            report.warnings.push("the test is incomplete; hint: fix the problems above, and repeat the setup".into());
        }
        report.test = Some(TestResult {
            addresses: [endpoint.addresses, endpoint.advertised].concat(),
            dhcp_server: endpoint.lease.map(|lease| lease.server),
            check_passed: findings.is_empty(),
        });
        Ok(Self { _container: container })
    }
}

/// Returns the endpoint of the container `name`. If the LAN has IPv6, waits briefly until the container has it too.
fn configured_endpoint(daemon: &mut Client, network: &NetworkView, name: &str) -> Result<EndpointView, Error> {
    let parents = daemon.send(&call::parents())?;
    let parent = parents.iter().find(|parent| parent.name == network.parent);
    let has_router = parent.is_some_and(|parent| parent.gateways.iter().any(IpAddr::is_ipv6));
    let expects_ipv6 = network.settings.accept_ra && has_router;

    let started = Instant::now();
    loop {
        let Some(endpoint) = daemon.send(&call::sandbox(name))?.endpoints.pop() else {
            return Err(Error::NotRunning { name: name.to_owned(), hint: "try again" });
        };
        if !expects_ipv6 || !endpoint.advertised.is_empty() || started.elapsed() > IPV6_TIMEOUT {
            return Ok(endpoint);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns whether `finding` would affect a new container on `network`.
fn concerns(finding: &Finding, network: &NetworkView, container: &str) -> bool {
    if finding.code == FindingCode::DnsNotRunning {
        return true;
    }
    match finding.object {
        Subject::Network => finding.name == network.name,
        Subject::Parent => finding.name == network.parent,
        Subject::Endpoint => finding.name == container,
        Subject::Host => finding.code == FindingCode::ConfigurationDrift,
        _ => false,
    }
}
