//! Exchanges DHCP messages on a LAN.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use dhcp::{Action, Disposition, Exchange, Goal, Outcome, Policy, StateMachine};
use kernel::LanInterface;
use model::{EndpointId, EndpointOptions, FindingCode, LeaseClient, Network, PortProtocol, Problem, VendorClass};
use parking_lot::Mutex;

use crate::context::Context;
use crate::context::events::EventKind;
use crate::interfaces::{mac_filter, replacement};
use crate::{Error, findings, system};

/// Interval at which a running exchange checks whether it was canceled.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time to wait for an offer. dnsmasq takes three seconds to make one.
pub(super) const DISCOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the vendor class of an endpoint that has `options`.
pub(super) fn vendor_class(network: &Network, options: &EndpointOptions) -> Option<VendorClass> {
    options.vendor_class.clone().or_else(|| network.settings.dhcp_client.vendor_class.clone())
}

pub(super) fn new_exchange(
    cx: &Context,
    client: LeaseClient,
    goal: Goal,
    policy: Policy,
    timeout: Duration,
) -> Result<Exchange, Error> {
    Ok(Exchange::new(client, goal, xid()?, cx.config.clock.now(), timeout).with_policy(policy))
}

/// Runs a DHCP exchange to completion. It times out early on shutdown, or once `is_canceled` returns `true`.
pub(super) fn run_exchange<C: StateMachine>(
    cx: &Context,
    lan: &LanInterface,
    exchange: &mut C,
    is_canceled: &dyn Fn() -> bool,
) -> Result<C::Outcome, Error> {
    let socket = cx.kernel.open_dhcp_socket(lan).map_err(Error::kernel("send a DHCP request on", &lan.parent))?;
    let started = Instant::now();
    // A lease is dated by adding this to the wall clock, so it must not run ahead of that clock.
    let elapsed = || cx.config.clock.least_advance_since(started);
    let mut now = Duration::ZERO;

    loop {
        if now >= CANCEL_POLL_INTERVAL && (cx.threads.is_stopping() || is_canceled()) {
            now = Duration::MAX;
        }
        match exchange.poll(now) {
            Action::Send(frame) => {
                log_message(lan, &frame, "sent", None);
                socket.send(&frame);
            }
            Action::Wait(until) => {
                let until = until.min(now + CANCEL_POLL_INTERVAL);
                let received = socket.receive(until.saturating_sub(now));
                match received.map_err(Error::kernel("receive DHCP replies on", &lan.parent))? {
                    Some(frame) => {
                        now = now.max(elapsed());
                        match exchange.handle_frame(now, &frame) {
                            Disposition::Accepted => log_message(lan, &frame, "accepted", None),
                            Disposition::Ignored(reason) => log_message(lan, &frame, "ignored", Some(&reason)),
                            Disposition::Unrelated => {}
                        }
                    }
                    // The receive timed out, so advance to the deadline even if the clock has not reached it.
                    None => now = until.max(elapsed()),
                }
            }
            Action::Done(outcome) => return Ok(outcome),
        }
    }
}

/// Logs what was done with a DHCP message, so that a bug report shows how an unfamiliar server behaves.
fn log_message(lan: &LanInterface, frame: &[u8], verb: &str, reason: Option<&str>) {
    if tracing::enabled!(tracing::Level::DEBUG)
        && let Some(message) = dhcp::describe(frame)
    {
        tracing::debug!(parent = %lan.parent, reason, "{verb} {message}");
    }
}

/// Emits an event for each DHCPNAK that `exchange` received on behalf of the endpoint `id`.
pub(super) fn report_refusals(cx: &Context, network: &Network, id: &EndpointId, name: &str, exchange: &Exchange) {
    for refusal in exchange.refusals() {
        let mut attributes = vec![
            ("network", network.name.to_string()),
            ("address", refusal.address.to_string()),
            ("server", refusal.server.to_string()),
        ];
        if let Some(reason) = &refusal.reason {
            attributes.push(("reason", reason.clone()));
        }
        cx.events.emit(EventKind::ENDPOINT_REFUSED, id.as_str(), name, &attributes);
    }
}

/// Sends a message that has no reply, such as DHCPRELEASE or DHCPDECLINE. Failures are logged.
pub(super) fn send_message(cx: &Context, lan: &LanInterface, frame: Vec<u8>) {
    match cx.kernel.open_dhcp_socket(lan) {
        Ok(socket) => {
            log_message(lan, &frame, "sent", None);
            socket.send(&frame);
        }
        Err(error) => tracing::warn!(
            parent = %lan.parent, %error,
            "failed to notify the DHCP server; the lease will be left to expire"
        ),
    }
}

/// Generates a random transaction ID.
pub(super) fn xid() -> Result<u32, Error> {
    Ok(u32::from_be_bytes(system::entropy()?))
}

pub(super) fn no_lease(network: impl ToString, reason: String) -> Error {
    Error::NoLease { network: network.to_string(), reason }
}

/// Returns a user-facing explanation of why an exchange produced no lease.
pub(super) fn describe_failure(cx: &Context, outcome: &Outcome, lan: &LanInterface) -> String {
    let hint = "check that its pool has free addresses, which other devices need too";
    match outcome {
        Outcome::Rejected { server, reason: Some(reason) } => {
            format!("DHCP server {server} rejected the request: {reason}; hint: {hint}")
        }
        Outcome::Rejected { server, reason: None } => {
            format!("DHCP server {server} rejected the request; hint: {hint}")
        }
        Outcome::TimedOut(Some(unusable)) => unusable.to_string(),
        _ => describe_silence(lan, &silence_problem(cx, lan, None)),
    }
}

/// Formats the result of [`silence_problem`] as the reason for a failed request.
pub(super) fn describe_silence(lan: &LanInterface, Problem { code, reason, hint }: &Problem) -> String {
    let cause = if *code == FindingCode::MacAddressFiltered { format!(": {reason}") } else { String::new() };
    model::join_hint(&format!("no DHCP offer received on {}{cause}", lan.parent), hint.as_deref())
}

fn host_runs_server(cx: &Context) -> bool {
    // The test binds the DHCP server port to see whether it is in use. Without the lock, concurrent callers would
    // mistake each other's socket for a server's.
    static TESTING: Mutex<()> = Mutex::new(());
    let _guard = TESTING.lock();
    let port = cx.kernel.reserve_port((Ipv4Addr::UNSPECIFIED, dhcp::SERVER_PORT).into(), PortProtocol::Udp);
    port.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// Finds the most likely reason that no server responds. With a `gateway`, it tests whether the switch is to blame.
pub(super) fn silence_problem(cx: &Context, lan: &LanInterface, gateway: Option<IpAddr>) -> Problem {
    let parent = &lan.parent;
    let problem = |code, hint: String| Problem::new(code, format!("no DHCP server responds on {parent}; hint: {hint}"));
    if let Some(hint) = findings::runtime_bridge_hint(parent.as_str()) {
        return problem(FindingCode::DhcpServerUnreachable, hint);
    }
    if let Ok(Some(link)) = cx.kernel.host_link(parent)
        && !link.carrier
    {
        let hint = format!("{parent} has no carrier, so {}", findings::carrier_hint(&link));
        return replacement::extend(cx, parent, problem(FindingCode::ParentNoCarrier, hint));
    }

    let mut may_filter_macs = lan.use_macvlan;
    if lan.use_macvlan
        && let Some(gateway) = gateway
    {
        match mac_filter::test_mac_address(cx, lan, gateway) {
            Some(Ok(())) => may_filter_macs = false,
            Some(Err(filtered)) => return filtered,
            None => {}
        }
    }

    let hint = if host_runs_server(cx) {
        format!(
            "a DHCP server runs on this host, but containers cannot reach one that listens on their parent interface \
             {parent}; move it to a macvlan interface on {parent} or into a container, or check the LAN's server"
        )
    } else {
        let switch = if may_filter_macs { ", and that the switch allows multiple MAC addresses" } else { "" };
        format!(
            "check that the DHCP server is running and has free leases{switch}; to debug, run `tcpdump -ni {parent} \
             port 67`"
        )
    };
    problem(FindingCode::DhcpServerUnreachable, hint)
}
