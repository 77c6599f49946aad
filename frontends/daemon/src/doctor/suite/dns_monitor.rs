//! Reports the upstream servers that the DNS server has found to be unresponsive. It sends the probes itself.

use std::net::SocketAddr;

use engine::{Culprit, Fault, Outcome};
use explain::observation::Route;
use model::view::Finding;
use model::{FindingCode, Subject};

use super::{Test, every, upstream};
use crate::doctor::round::{Round, Scope};
use crate::doctor::sender::Sender;

pub(super) const TEST: Test =
    Test { name: "upstream server", scope: Scope::Host, interval: every(5), retry: every(5), subjects, run };

fn subjects(round: &Round<'_>) -> Vec<String> {
    round.diagnosis().unresponsive_upstreams().iter().map(ToString::to_string).collect()
}

fn run(round: &Round<'_>, subject: &str) -> Outcome {
    let Ok(server) = subject.parse::<SocketAddr>() else { return Outcome::NotApplicable };
    if !round.diagnosis().unresponsive_upstreams().contains(&server) {
        return Outcome::NotApplicable;
    }

    let name = if server.port() == plan::dns::PORT { server.ip().to_string() } else { server.to_string() };
    let message = upstream::stopped_server(round, server.ip()).unwrap_or_else(|| {
        format!(
            "upstream DNS server {name} is not responding; hint: check that it is running and reachable from this \
             host, or replace it in /etc/resolv.conf or the DHCP server's settings"
        )
    });

    let finding = Finding::new(FindingCode::DnsUpstreamUnreachable, Subject::Dns, name, message);
    let mut fault = Fault::of(Culprit::Machine(server.ip()), finding);
    if let Some(Route::Via { gateway, .. }) = Sender::Host.route(server.ip()) {
        fault.router = gateway;
    }
    Outcome::Confirmed(fault)
}
