//! Tests a container's `.local` name with a multicast query, as a device on the LAN would send it.

use std::io::ErrorKind;
use std::path::Path;

use explain::Family;
use model::Installation;
use model::mdns::SUFFIX;
use path_probe::liveness;

use crate::check::sample::Subject;
use crate::check::sender::WAIT;
use crate::check::trial::{Failure, Outcome};

/// Looks up the name that `status` shows for the container.
pub(super) fn try_name<'a>(subject: &'a Subject<'a>) -> Outcome<'a> {
    let endpoint = subject.endpoint;
    let Some((name, source)) = endpoint.mdns_names.first().zip(endpoint.ips().next()) else {
        return Outcome::Untested("the container holds none".into());
    };
    // The response does not come from the group's address, so a stateful filter takes it for a new connection.
    let is_direct = matches!(subject.uplink_kind(Family::of(source)), None | Some("veth" | "macvlan" | "ipvlan"));
    if endpoint.policy.is_some() || !is_direct {
        return Outcome::Untested("the container has a network policy or a VPN, which may drop the query".into());
    }

    let container = subject.container();
    let look_up = move || {
        let namespace = container.open().ok_or(ErrorKind::NotFound)?;
        liveness::mdns_addresses(&namespace, source, name.trim_end_matches(SUFFIX), WAIT)
    };
    // A replica that is not ready is left out of the answer.
    let is_correct = move |found: Vec<_>| found.contains(&source) || (endpoint.not_ready && !found.is_empty());
    match look_up().map(is_correct) {
        Ok(true) => return Outcome::Passed,
        Ok(false) => {}
        Err(error) => return Outcome::Untested(format!("the container cannot send the query: {error}")),
    }

    let restart = Installation::detect(Path::exists).restart_command("trunkline-dns");
    Outcome::Failed(Failure {
        message: format!(
            "{name} does not resolve to {source} with multicast DNS; hint: run `{restart}`, and check that no \
             firewall in {} drops UDP port 5353",
            container.name()
        ),
        target: source,
        request: container.request(name),
        retry: Box::new(move || look_up().is_ok_and(is_correct)),
    })
}
