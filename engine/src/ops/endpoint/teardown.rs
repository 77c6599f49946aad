//! The one way out: a detach, a removal, a failed creation and an operation that a crash cut short all
//! end here. Each withdrawal may be repeated; its intent goes when all of it is done.

use crate::Error;
use crate::context::Context;
use crate::intent::Subject;
use crate::managers::probe::addresses::note_left;
use crate::managers::set::Managers;
use crate::ops::endpoint::links::remove_endpoint_links;
use crate::persist::forget_handoff;
use crate::records::EndpointRemoval;
use crate::registry::reserved_addresses;
use crate::registry::sticky::departure;
use crate::system::now;
use model::{Endpoint, Network, Timestamp};

/// Takes an endpoint out of the kernel, the store and the address plan. Its addresses are free only when its links
/// are gone. Where this host alone gives addresses out, the plan in memory sees to that, and the store is written
/// while the kernel works. On a shared store the claim alone keeps other hosts from them, and is released last.
pub(super) fn withdraw_endpoint(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<(), Error> {
    withdraw(cx, managers, network, endpoint, true)
}

/// The same for an attach that failed, whose claims may never have been this host's.
pub(crate) fn withdraw_unclaimed(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<(), Error> {
    withdraw(cx, managers, network, endpoint, false)
}

fn withdraw(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    claimed: bool,
) -> Result<(), Error> {
    let reservation = kept_for(cx, endpoint);
    // One that never came to be leaves what was remembered before.
    let departure = claimed.then(|| departure(&cx.registry.lock(), network, endpoint, now())).flatten();
    let comes_back = departure.is_some();
    let removal = EndpointRemoval { network, endpoint, reservation, claimed, departure };
    cx.records.remove_endpoint(removal, &|| remove_endpoint_links(cx, managers, network, endpoint))?;
    if comes_back {
        note_left(&managers.probe, network, endpoint);
    }
    managers.teardown(cx, network, endpoint)?;
    forget_handoff(cx, &endpoint.id)?;
    cx.intents.settle(Subject::Endpoint(endpoint.id.clone()))
}

/// The value that an endpoint's claims get when it goes, and since when, if its engine gives them back itself.
fn kept_for(cx: &Context, endpoint: &Endpoint) -> Option<(String, Timestamp)> {
    let leased = cx.registry.lock().runtimes.handoffs().get(&endpoint.id).is_some_and(|h| h.leased);
    let (engine, since) = (endpoint.owner.as_ref().filter(|_| leased)?.engine, now());
    Some((reserved_addresses::owner(engine, &cx.this_host.id, since), since))
}
