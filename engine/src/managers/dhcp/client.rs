//! Exchanges DHCP messages on a LAN.

use crate::Error;
use crate::context::Context;
use crate::system::{entropy, now};
use dhcp::{Action, Exchange, Goal, Outcome, StateMachine};
use kernel::LanInterface;
use model::{LeaseClient, LinkName};
use std::time::{Duration, Instant};

/// How often it is looked whether the engine is to stop.
const SLICE: Duration = Duration::from_millis(250);

pub(super) fn new_exchange(client: LeaseClient, goal: Goal, patience: Duration) -> Result<Exchange, Error> {
    Ok(Exchange::new(client, goal, xid()?, now(), patience))
}

/// Carries an exchange out. It ends at once when the engine stops.
pub(super) fn talk<C: StateMachine>(cx: &Context, place: &LanInterface, mut exchange: C) -> Result<C::Outcome, Error> {
    let lan = cx.kernel.open_dhcp_socket(place).map_err(Error::kernel("send a DHCP request on", &place.parent))?;
    let (began, mut now) = (Instant::now(), Duration::ZERO);
    loop {
        match exchange.poll(now) {
            Action::Send(frame) => lan.send(&frame),
            // It has no time left.
            Action::Wait(_) if cx.threads.is_stopping() => now = Duration::MAX,
            Action::Wait(until) => {
                let until = until.min(now + SLICE);
                let heard = lan.receive(until.saturating_sub(now));
                match heard.map_err(Error::kernel("receive DHCP replies on", &place.parent))? {
                    Some(frame) => {
                        now = now.max(began.elapsed());
                        exchange.handle_frame(now, &frame);
                    }
                    // So much time has passed, whatever the clock says.
                    None => now = until.max(began.elapsed()),
                }
            }
            Action::Done(outcome) => return Ok(outcome),
        }
    }
}

/// Says what nobody answers.
pub(super) fn say(cx: &Context, place: &LanInterface, frame: Vec<u8>) {
    match cx.kernel.open_dhcp_socket(place) {
        Ok(lan) => lan.send(&frame),
        Err(error) => tracing::warn!(
            parent = %place.parent, %error,
            "failed to notify the DHCP server; the lease will be left to expire"
        ),
    }
}

pub(super) fn xid() -> Result<u32, Error> {
    Ok(u32::from_be_bytes(entropy()?))
}

pub(super) fn no_lease(network: impl ToString, reason: String) -> Error {
    Error::NoLease { network: network.to_string(), reason }
}

/// Why an exchange brought no address.
pub(super) fn in_words(outcome: &Outcome, parent: &LinkName) -> String {
    match outcome {
        Outcome::Rejected { server, reason } => {
            let reason = reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
            format!("DHCP server {server} rejected the request{reason}")
        }
        Outcome::TimedOut(Some(unusable)) => unusable.to_string(),
        _ => format!(
            "no DHCP offer received on {parent}; hint: check that the DHCP server is running and has free leases, and \
             that the switch allows multiple MAC addresses; to debug, run `tcpdump -ni {parent} port 67`"
        ),
    }
}
