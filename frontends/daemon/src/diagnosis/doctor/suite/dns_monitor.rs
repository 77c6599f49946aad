//! Reports the upstream servers that the DNS server has found to be unresponsive.

use std::net::{IpAddr, SocketAddr};

use engine::{Culprit, Fault, Outcome};
use explain::observation::Route;
use model::view::Finding;
use model::{FindingCode, Subject};
use probe::path::liveness::DnsStatus;

use super::upstream::outage;
use super::{Test, every, upstream};
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::sender::{Sender, WAIT};

pub(super) const TEST: Test =
    Test { name: "upstream server", scope: Scope::Check, interval: every(5), retry: every(5), subjects, run };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    cx.diagnosis().unresponsive_upstreams().iter().map(ToString::to_string).collect()
}

/// Returns a sender that can reach `server`. Without host access, the host cannot reach one of its own containers.
fn sender_to<'a>(cx: &'a RunContext<'_>, server: IpAddr) -> Sender<'a> {
    let own = cx.local_endpoints().find(|endpoint| endpoint.ips().any(|address| address == server));
    match own.and_then(|endpoint| cx.endpoint(endpoint.id.as_str())) {
        Some((network, endpoint)) if !network.settings.host_access => Sender::Container(endpoint),
        _ => Sender::Host,
    }
}

fn run(cx: &RunContext<'_>, subject: &str) -> Outcome {
    let Ok(server) = subject.parse::<SocketAddr>() else { return Outcome::NotApplicable };
    if !cx.diagnosis().unresponsive_upstreams().contains(&server) {
        return Outcome::NotApplicable;
    }

    // The DNS server's probe is one that a forwarder passes on.
    if server.port() == plan::dns::PORT {
        let sender = sender_to(cx, server.ip());
        if sender.dns_responds(server.ip()) {
            let has_recovered = sender.uncached_status(server.ip(), WAIT) == DnsStatus::Answered;
            return if has_recovered { Outcome::Passed } else { outage::behind(server.ip()) };
        }
        if let Some(warning) = outage::beyond_router(sender, server.ip()) {
            return warning;
        }
    }

    let name = if server.port() == plan::dns::PORT { server.ip().to_string() } else { server.to_string() };
    let message = upstream::stopped_server(cx, server.ip()).unwrap_or_else(|| {
        format!(
            "upstream DNS server {name} is not responding; hint: check that it is running and reachable from this \
             host, or replace it in /etc/resolv.conf, /etc/trunkline/dns.env or the DHCP server's settings"
        )
    });

    let finding = Finding::new(FindingCode::DnsUpstreamUnreachable, Subject::Dns, name, message);
    let mut fault = Fault::of(Culprit::Machine(server.ip()), finding);
    if let Some(Route::Via { gateway, .. }) = Sender::Host.route(server.ip()) {
        fault.router = gateway;
    }
    Outcome::Confirmed(fault)
}
