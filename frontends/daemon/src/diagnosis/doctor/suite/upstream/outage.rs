//! Distinguishes an internet outage from a dead DNS server. A forwarder is silent about public names during both.

use std::net::IpAddr;

use engine::{Fault, Outcome};
use explain::Family;
use explain::observation::Route;
use model::view::Finding;
use model::{FindingCode, Subject};
use probe::path::liveness::DnsStatus;

use super::MAX_SERVERS;
use crate::diagnosis::doctor::sender::{SHORT_WAIT, Sender};

/// Returns a warning if a lack of internet access explains why `server` leaves the queries of `sender` unanswered.
/// `is_established` says that the server is no typo, because the host uses it or it has responded before.
pub(super) fn explain(sender: Sender<'_>, server: IpAddr, is_established: bool) -> Option<Outcome> {
    if sender.dns_responds(server) {
        // dnsmasq refuses some queries while too many others are waiting.
        let is_only_slow = sender.dns_status(server, 3 * SHORT_WAIT) >= DnsStatus::Answered;
        return if is_only_slow { None } else { Some(behind(server)) };
    }

    if is_established { beyond_router(sender, server) } else { None }
}

/// Returns a warning if the silent `server` is on the internet, and nothing shows that the internet is reachable.
pub(in crate::diagnosis::doctor::suite) fn beyond_router(sender: Sender<'_>, server: IpAddr) -> Option<Outcome> {
    let is_routed = matches!(sender.route(server), Some(Route::Via { gateway: Some(_), .. }));
    if !is_routed || !is_public(server) || sender.is_blocked_from(server) {
        return None;
    }
    if sender.dns_status(server, SHORT_WAIT) == DnsStatus::Blocked || sender.pings(server, SHORT_WAIT) {
        return None;
    }

    let mut of_host = Sender::Host.resolver().servers.into_iter().take(MAX_SERVERS);
    if of_host.any(|other| Sender::Host.uncached_status(other, 2 * SHORT_WAIT) == DnsStatus::Answered) {
        return None;
    }
    let message = format!(
        "public names do not resolve, and nothing comes back from {server} on the internet; hint: check the internet \
         connection; if it works, replace that DNS server"
    );
    Some(warning(server, &message))
}

/// Reports that `server` is running, but gets no answers itself.
pub(in crate::diagnosis::doctor::suite) fn behind(server: IpAddr) -> Outcome {
    let message = format!(
        "DNS server {server} is running, but does not resolve new public names; hint: check the internet connection; \
         if it works, check that server's own upstream servers"
    );
    warning(server, &message)
}

fn warning(server: IpAddr, message: &str) -> Outcome {
    // One outage affects every server, so all of these warnings have the same subject.
    let finding = Finding::new(FindingCode::PublicNamesUnresolved, Subject::Dns, "upstream", message);
    Outcome::Warning(Fault { router: Sender::Host.router(Family::of(server)), ..finding.into() })
}

fn is_public(address: IpAddr) -> bool {
    match address {
        // VPNs use the shared address space (RFC 6598).
        IpAddr::V4(address) => {
            !address.is_private() && !address.is_link_local() && !matches!(address.octets(), [100, 64..128, ..])
        }
        IpAddr::V6(address) => !address.is_unique_local() && !address.is_unicast_link_local(),
    }
}
