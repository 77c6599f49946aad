//! Exchanges DHCP messages on a LAN.

use crate::Error;
use crate::context::Context;
use crate::system::{entropy, now};
use dhcp::{Action, Exchange, Goal, Outcome, StateMachine};
use kernel::LanInterface;
use model::{LeaseClient, LinkName};
use std::time::{Duration, Instant};

/// Interval at which a running exchange checks for shutdown.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn new_exchange(client: LeaseClient, goal: Goal, timeout: Duration) -> Result<Exchange, Error> {
    Ok(Exchange::new(client, goal, xid()?, now(), timeout))
}

/// Runs a DHCP exchange to completion. The exchange times out early if the engine shuts down.
pub(super) fn run_exchange<C: StateMachine>(
    cx: &Context,
    lan: &LanInterface,
    mut exchange: C,
) -> Result<C::Outcome, Error> {
    let socket = cx.kernel.open_dhcp_socket(lan).map_err(Error::kernel("send a DHCP request on", &lan.parent))?;
    let (started, mut now) = (Instant::now(), Duration::ZERO);
    loop {
        match exchange.poll(now) {
            Action::Send(frame) => socket.send(&frame),
            // Force a timeout on shutdown.
            Action::Wait(_) if cx.threads.is_stopping() => now = Duration::MAX,
            Action::Wait(until) => {
                let until = until.min(now + SHUTDOWN_POLL_INTERVAL);
                let received = socket.receive(until.saturating_sub(now));
                match received.map_err(Error::kernel("receive DHCP replies on", &lan.parent))? {
                    Some(frame) => {
                        now = now.max(started.elapsed());
                        exchange.handle_frame(now, &frame);
                    }
                    // The receive timed out, so advance to the deadline even if the clock has not reached it.
                    None => now = until.max(started.elapsed()),
                }
            }
            Action::Done(outcome) => return Ok(outcome),
        }
    }
}

/// Sends a message that has no reply, such as DHCPRELEASE or DHCPDECLINE. Failures are logged.
pub(super) fn send_message(cx: &Context, lan: &LanInterface, frame: Vec<u8>) {
    match cx.kernel.open_dhcp_socket(lan) {
        Ok(socket) => socket.send(&frame),
        Err(error) => tracing::warn!(
            parent = %lan.parent, %error,
            "failed to notify the DHCP server; the lease will be left to expire"
        ),
    }
}

/// Generates a random transaction ID.
pub(super) fn xid() -> Result<u32, Error> {
    Ok(u32::from_be_bytes(entropy()?))
}

pub(super) fn no_lease(network: impl ToString, reason: String) -> Error {
    Error::NoLease { network: network.to_string(), reason }
}

/// Returns a user-facing explanation of why an exchange produced no lease.
pub(super) fn describe_failure(outcome: &Outcome, parent: &LinkName) -> String {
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
