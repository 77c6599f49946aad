//! Tests a container's `.local` name with a multicast query, as a device on the LAN would send it.

use std::io::ErrorKind;
use std::path::Path;

use engine::Outcome;
use explain::Family;
use model::mdns::SUFFIX;
use model::{FindingCode, Installation};
use probe::path::liveness;

use super::Test;
use crate::doctor::confirm::{Failure, Probe};
use crate::doctor::container::Container;
use crate::doctor::round::Round;
use crate::doctor::sender::WAIT;

pub(super) const TEST: Test = Test::of_containers(".local name", run);

/// Looks up the name that `status` shows for the container.
fn run(round: &Round<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(round, TEST.name, FindingCode::DnsLookupFailed, id) else {
        return Outcome::NotApplicable;
    };
    if !container.network.settings.mdns || container.network.internal {
        return Outcome::NotApplicable;
    }

    let endpoint = container.endpoint;
    let Some((name, source)) = endpoint.mdns_names.first().zip(endpoint.ips().next()) else {
        return Outcome::Skipped("the container holds none".into());
    };
    // The response does not come from the group's address, so a stateful filter takes it for a new connection.
    let is_direct = matches!(container.uplink_kind(Family::of(source)), None | Some("veth" | "macvlan" | "ipvlan"));
    if endpoint.policy.is_some() || !is_direct {
        return Outcome::Skipped("the container has a network policy or a VPN, which may drop the query".into());
    }

    let sender = container.sender();
    let look_up = move || {
        let namespace = sender.open().ok_or(ErrorKind::NotFound)?;
        liveness::mdns_addresses(&namespace, source, name.trim_end_matches(SUFFIX), WAIT)
    };
    // A replica that is not ready is left out of the answer.
    let is_correct = move |found: Vec<_>| found.contains(&source) || (endpoint.not_ready && !found.is_empty());
    match look_up().map(is_correct) {
        Ok(true) => return Outcome::Passed,
        Ok(false) => {}
        Err(error) => return Outcome::Skipped(format!("the container cannot send the query: {error}")),
    }

    let restart = Installation::detect(Path::exists).restart_command("trunkline-dns");
    container.confirm(&Failure {
        probe: Probe::MulticastLookup,
        message: format!(
            "{name} does not resolve to {source} with multicast DNS; hint: run `{restart}`, and check that no \
             firewall in {} drops UDP port 5353",
            sender.name()
        ),
        target: source,
        request: sender.request(name),
        retry: &|| look_up().is_ok_and(is_correct),
    })
}
