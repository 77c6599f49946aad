//! Asking the LAN whether somebody has an address, before an endpoint is given it (RFC 5227).
//!
//! An attach does not wait for answers, because three things protect a machine's address:
//!
//! 1. A thread probes the addresses that a network gives out next, ahead of time.
//! 2. The host goes on listening. An address that somebody announces, or uses in ARP, is probed again.
//! 3. The attach sends a last probe before it makes the link, and reads the answers before it is acknowledged. That
//!    finds a machine that took the address without sending anything.
//!
//! Only an address that was not probed ahead costs a wait: the first on an idle parent, or one that is asked for.

use crate::Error;
use crate::context::Context;
use crate::managers::probe::ProbeManager;
use crate::managers::probe::lan::{Answers, Lan, MOMENT, Probe, is_answered};
use crate::managers::probe::listen::{lan_if_open, open_lan};
use crate::registry::excluded_addresses::{answered, probed_lan};
use kernel::AddressOwner;
use model::{Driver, Endpoint, ErrorCode, MacAddr, MacvlanMode, Network};
use std::net::IpAddr;
use std::time::Duration;

/// How many addresses are probed ahead, and how few of them may be left before the next are: so many
/// attaches can come at once without waiting.
pub(super) const AHEAD: usize = 48;
pub(super) const LEAST: usize = 32;
/// How often in a row the next addresses are probed when machines have some of them.
const ROUNDS: usize = 32;

/// Has the thread probe a network's next addresses, if few are left that were probed.
pub(crate) fn probe_soon(manager: &ProbeManager, cx: &Context, network: &Network) {
    if needs_probes(manager, cx, network, LEAST) {
        manager.lans.queue(&network.id);
    }
}

/// Returns when the address that an endpoint gets next has been probed, which it mostly has already.
pub(crate) fn probe_next(manager: &ProbeManager, cx: &Context, network: &Network) {
    probe_ahead(manager, cx, network, 1);
}

/// The same for an address that gets no last probe: earlier silence does not count.
pub(crate) fn probe_next_anew(manager: &ProbeManager, cx: &Context, network: &Network) {
    let next = upcoming(cx, network, AHEAD);
    lan_if_open(manager, network).inspect(|lan| lan.expire(|address| next.contains(address)));
    probe_next(manager, cx, network);
}

/// The addresses that a network gives out next: so many of each subnet.
pub(super) fn upcoming(cx: &Context, network: &Network, count: usize) -> Vec<IpAddr> {
    let next = cx.registry.lock().addresses.plan().upcoming(&network.name, count).unwrap_or_default();
    next.iter().map(|claim| claim.address).filter(|address| is_given_out(network, *address)).collect()
}

/// Those of these addresses that need a probe before an endpoint gets them.
pub(crate) fn filter_unprobed(manager: &ProbeManager, network: &Network, addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    match lan_if_open(manager, network) {
        Some(lan) => lan.unprobed(addresses),
        None => addresses,
    }
}

fn needs_probes(manager: &ProbeManager, cx: &Context, network: &Network, count: usize) -> bool {
    probed_lan(network).is_some() && !filter_unprobed(manager, network, upcoming(cx, network, count)).is_empty()
}

/// Probes until the next `count` addresses are known to be nobody's.
pub(super) fn probe_ahead(manager: &ProbeManager, cx: &Context, network: &Network, count: usize) {
    // Endpoints of other hosts answer, too: without their records they would be taken for strangers.
    if !needs_probes(manager, cx, network, count) || cx.records.watch_network(network).is_err() {
        return;
    }
    let Some(lan) = open_lan(manager, cx, network) else { return };
    for _ in 0..ROUNDS {
        let _guard = lan.lock_ahead();
        if lan.unprobed(upcoming(cx, network, count)).is_empty() || cx.threads.is_stopping() {
            return;
        }
        let mut answers = lan.ask(network, &lan.unprobed(upcoming(cx, network, AHEAD)), &[]);
        // An endpoint may have been given one meanwhile.
        answers.retain(|(address, _)| !cx.registry.lock().addresses.has_claim(network, *address));
        note_answers(cx, network, &lan, &[], &answers);
    }
}

/// Sends the last probe for addresses that the plan has just chosen. It waits only for one that was not probed
/// ahead, as happens when attaches come at once, and fails if somebody has that.
pub(crate) fn probe_last(
    manager: &ProbeManager,
    cx: &Context,
    network: &Network,
    chosen: &[IpAddr],
) -> Result<Option<Probe>, Error> {
    let Some(lan) = lan_if_open(manager, network) else { return Ok(None) };
    let chosen: Vec<IpAddr> = chosen.iter().copied().filter(|address| is_given_out(network, *address)).collect();
    lan.listen();
    let unprobed = lan.unprobed(chosen.clone());
    if !unprobed.is_empty() {
        refuse_owners(cx, network, &lan, &lan.ask(network, &unprobed, &[]))?;
    }
    Ok(Some(lan.probe_last(&chosen)))
}

/// Waits so long, and fails if somebody has answered the last probe: his address is passed over from now on. `own`
/// is the MAC address of the link that was made after the probe.
pub(crate) fn refuse_answered(
    cx: &Context,
    network: &Network,
    probe: &Probe,
    own: Option<MacAddr>,
    wait: Duration,
) -> Result<(), Error> {
    // The new link may speak unasked, but it gets the probe only if a VEPA switch sends that back. So a reply from
    // its MAC address is from another host's container, whose MAC address follows from the same IPv4 address.
    let reflected = network.settings.driver == Driver::Macvlan { mode: MacvlanMode::Vepa };
    let is_stranger = |by: &AddressOwner| Some(by.mac) != own || by.arp_reply && !reflected;
    let answers: Answers = probe.owners(wait).into_iter().filter(is_stranger).map(|by| (by.address, by.mac)).collect();
    // He may have taken more addresses, or be a new proxy.
    refuse_owners(cx, network, &probe.lan, &answers).inspect_err(|_| probe.lan.expire(|_| true))
}

fn refuse_owners(cx: &Context, network: &Network, lan: &Lan, answers: &Answers) -> Result<(), Error> {
    let Some((address, mac)) = answers.first() else { return Ok(()) };
    note_answers(cx, network, lan, &[], answers);
    Err(in_use(network, lan, *address, *mac))
}

/// Keeps from endpoints what somebody answered for. Of the addresses that were asked for `again`, frees the others.
fn note_answers(cx: &Context, network: &Network, lan: &Lan, again: &[IpAddr], answers: &Answers) {
    let parent = &lan.place.parent;
    let mut registry = cx.registry.lock();
    // Without a carrier nobody can answer.
    for address in again.iter().filter(|again| lan.has_carrier() && !is_answered(answers, **again)) {
        registry.forget_outsider(network, *address);
    }
    for (address, mac) in answers.iter().filter(|(address, _)| !again.contains(address)) {
        tracing::info!(network = %network.name, %address, %mac, "skipping IP address that is in use on the LAN");
        registry.note_outsider(network, *address, answered(parent, *mac));
    }
}

/// Probes addresses that nobody in the plan has, and keeps from endpoints just those that somebody answers for.
pub(crate) fn pass_over_taken(manager: &ProbeManager, cx: &Context, network: &Network, addresses: &[IpAddr]) {
    let Some(lan) = addresses.first().and_then(|_| open_lan(manager, cx, network)) else { return };
    let again = heard_among(cx, network, addresses);
    note_answers(cx, network, &lan, &again, &lan.ask(network, addresses, &again));
}

/// For a pool that is full: frees the addresses of machines that have left the LAN.
pub(crate) fn free_abandoned(manager: &ProbeManager, cx: &Context, reference: &str) {
    let Ok(network) = cx.registry.lock().network(reference).cloned() else { return };
    let heard = cx.registry.lock().addresses.outsiders().on(&network);
    pass_over_taken(manager, cx, &network, &heard);
}

/// Refuses addresses that somebody on the LAN answers for. They were asked for by name, and are nobody's in the
/// plan.
pub(crate) fn refuse_taken(
    manager: &ProbeManager,
    cx: &Context,
    network: &Network,
    wanted: &[IpAddr],
) -> Result<(), Error> {
    let is_free = |a: &IpAddr| !cx.registry.lock().addresses.has_claim(network, *a) && network.subnet_of(*a).is_some();
    let free: Vec<IpAddr> = wanted.iter().copied().filter(is_free).collect();
    let Some(lan) = free.first().and_then(|_| open_lan(manager, cx, network)) else { return Ok(()) };
    let again = heard_among(cx, network, &free);
    let expected = [lan.heard(), again.clone()].concat();
    let mut found = lan.ask(network, &free, &expected);
    // What is left of an earlier endpoint with the address answers until the kernel has taken its namespace apart.
    for _ in 0..2 {
        let taken: Vec<IpAddr> = found.iter().map(|(address, _)| *address).collect();
        if !taken.is_empty() {
            std::thread::sleep(MOMENT);
            lan.forget(|address| taken.contains(address));
            found = lan.ask(network, &taken, &expected);
        }
    }
    if let Some((address, mac)) = found.first() {
        return Err(in_use(network, &lan, *address, *mac));
    }
    note_answers(cx, network, &lan, &again, &found);
    Ok(())
}

/// Those of these addresses that somebody on the LAN had when he was asked.
pub(crate) fn heard_among(cx: &Context, network: &Network, addresses: &[IpAddr]) -> Vec<IpAddr> {
    let registry = cx.registry.lock();
    addresses.iter().copied().filter(|a| registry.addresses.outsiders().has(network, *a).is_some()).collect()
}

/// Asks the LAN for the addresses that endpoints of this host had, which it gives out again while the store is
/// away. A machine that has taken one keeps it; if that one is `wanted` by name, this is an error.
pub(crate) fn look_at_vacant(
    manager: &ProbeManager,
    cx: &Context,
    network: &Network,
    wanted: &[IpAddr],
) -> Result<(), Error> {
    let vacant = cx.registry.lock().outbox.vacant_on(&network.id);
    let Some(lan) = vacant.first().and_then(|_| open_lan(manager, cx, network)) else { return Ok(()) };
    let addresses: Vec<IpAddr> = vacant.iter().map(|(address, _)| *address).collect();
    let again = heard_among(cx, network, &addresses);
    let mut answers = lan.ask(network, &addresses, &again);
    // What is left of an endpoint's own namespace may answer, too.
    answers.retain(|(address, mac)| !vacant.contains(&(*address, Some(*mac))));
    note_answers(cx, network, &lan, &again, &answers);
    let registry = cx.registry.lock();
    let taken = wanted.iter().find_map(|a| Some((a, registry.addresses.outsiders().has(network, *a)?)));
    taken.map_or(Ok(()), |(address, who)| {
        Err(Error::Conflict(
            ErrorCode::AddressInUse,
            format!("network {}: address {address} is already in use: {who}", network.name),
        ))
    })
}

/// Notes that an endpoint had its addresses until now, and so nobody else.
pub(crate) fn note_left(manager: &ProbeManager, network: &Network, endpoint: &Endpoint) {
    let Some(lan) = lan_if_open(manager, network) else { return };
    endpoint.ep_iface.addresses().for_each(|address| lan.note_left(address.addr(), endpoint.ep_iface.mac));
}

/// Whether an address is the network's own to give.
fn is_given_out(network: &Network, address: IpAddr) -> bool {
    network.subnet_of(address).is_some_and(|subnet| network.allocates_from(subnet))
}

fn in_use(network: &Network, lan: &Lan, address: IpAddr, mac: MacAddr) -> Error {
    let (name, who) = (&network.name, answered(&lan.place.parent, mac));
    Error::Conflict(
        ErrorCode::AddressInUse,
        format!(
            "network {name}: address {address} is already in use: {who}; hint: if this is a false positive, create the \
             network with -o probe=false to disable conflict detection"
        ),
    )
}
