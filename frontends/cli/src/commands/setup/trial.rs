//! Tests a network with a temporary container, which gets a real lease and is then probed by `trunkline check`.
//! It then acts as a device on the LAN, and opens the URL of a [`service`].

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use api::{Client, call};
use ipnet::IpNet;
use model::view::{EndpointView, Finding, NetworkView};
use model::{ErrorCode, FindingCode, Runtime, Subject};
use serde::Serialize;

use super::report::Report;
use super::runtime::Installed;
use super::service::{self, Visitor};
use super::{Args, remedy};
use crate::commands::run::idle::IdleContainer;
use crate::error::Error;
use crate::output::progress::with_progress;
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
    /// The runtime's own container, if its URL has opened.
    pub(super) service: Option<OpenedService>,
}

#[derive(Debug, Serialize)]
pub(super) struct OpenedService {
    pub(super) runtime: Runtime,
    url: String,
}

/// A test that has succeeded. Dropping it removes the container and releases its lease.
pub(super) struct Trial {
    _container: IdleContainer,
    name: String,
    /// The container as a client, unless the network's settings or a reported problem rule out a URL.
    visitor: Option<Visitor>,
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

        let has_dns = findings.iter().all(|finding| finding.code != FindingCode::DnsNotRunning);
        let has_urls = has_dns && network.settings.mdns && !network.internal;
        let mut visitor = None;
        if has_urls && !daemon.send(&call::policies())?.is_empty() {
            report.notes.push("No URL was tested, because a network policy may forbid it.".into());
        } else if has_urls {
            visitor = endpoint.ips().find(IpAddr::is_ipv4).map(|address| Visitor { pid: container.pid(), address });
        }

        report.test = Some(TestResult {
            addresses: [endpoint.addresses, endpoint.advertised].concat(),
            dhcp_server: endpoint.lease.map(|lease| lease.server),
            check_passed: findings.is_empty(),
            service: None,
        });
        Ok(Self { _container: container, name, visitor })
    }

    /// Tests the URL of a container of the `installed` runtime.
    pub(super) fn open_url(
        &self,
        args: &Args,
        session: &Session,
        installed: &Installed,
        report: &mut Report,
    ) -> Result<(), Error> {
        let runtime = &installed.runtime;
        let Some((visitor, test)) = self.visitor.as_ref().zip(report.test.as_mut()) else { return Ok(()) };

        // Another digit gives the container its own DHCP identity, and a name that still counts as generated.
        let name = format!("{}0", self.name);
        let activity = format!("Opening the URL of a {} container", runtime.kind().product_name());
        let is_hopeless = || stopped_dns_server(session).is_some();
        let result = with_progress(&activity, || service::prove(runtime, &args.name, &name, visitor, &is_hopeless));
        if result.is_err()
            && let Some(cause) = stopped_dns_server(session)
        {
            test.check_passed = false;
            report.warnings.push(cause.message());
            return Ok(());
        }

        match result {
            Ok(url) => test.service = Some(OpenedService { runtime: runtime.kind(), url }),
            Err(error @ Error::Setup { code: ErrorCode::Unsupported, .. }) => report.warnings.push(error.to_string()),
            // Stopped containers need the network in any case.
            Err(error) if !installed.stranded.is_empty() => {
                test.check_passed = false;
                report.warnings.push(error.to_string());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Returns the finding that the DNS server is not running. A daemon that has just started does not report that yet.
fn stopped_dns_server(session: &Session) -> Option<Finding> {
    let status = session.daemon().ok()?.send(&call::status()).ok()?;
    status.degraded.into_iter().find(|finding| finding.code == FindingCode::DnsNotRunning)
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
        Subject::Parent | Subject::Link => finding.name == network.parent,
        Subject::Endpoint => finding.name == container,
        Subject::Host => finding.code == FindingCode::ConfigurationDrift,
        Subject::Check => finding.code == FindingCode::CheckInconclusive,
        _ => false,
    }
}
