//! Asks the LAN's servers to renew one DHCPv4 lease, and decides whose refusal counts.
//!
//! A server refuses a renewal either because it has forgotten the lease, or because it wants the client to move. The
//! client requests the address anew, which cures the first cause, and obeys if the server then refuses again.

use std::net::Ipv4Addr;
use std::time::Duration;

use dhcp::{Goal, Outcome};
use kernel::LanInterface;
use model::{Endpoint, LeaseClient, Network};

use crate::Error;
use crate::context::Context;
use crate::interfaces::lan;
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::{acquire, client, confirmation, subnet};

/// Timeout for extending a lease.
const RENEW_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for extending a lease that the server has just granted.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for obtaining a replacement lease. dnsmasq can spend 18 seconds on the ping checks for a burst of clients.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(30);

/// The exchanges of one renewal.
struct Renewal<'a> {
    cx: &'a Context,
    network: &'a Network,
    endpoint: &'a Endpoint,
    lan: LanInterface,
    client: LeaseClient,
    is_canceled: &'a dyn Fn() -> bool,
}

/// The result of one exchange.
struct Response {
    outcome: Outcome,
    /// The servers that sent a DHCPNAK.
    refusers: Vec<Ipv4Addr>,
}

/// Returns the renewed lease, which has another address if the server insists on one, or the reason why there is none.
pub(super) fn run(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    held: &HeldLease,
    is_canceled: &dyn Fn() -> bool,
) -> Result<Outcome, Error> {
    let Some(lan) = lan::lan_interface(cx, network) else { return Ok(Outcome::TimedOut(None)) };
    let client = current_client(cx, network, endpoint, held, &lan);
    let renewal = Renewal { cx, network, endpoint, lan, client, is_canceled };

    let address = held.lease.address.addr();
    let server = held.lease.server;
    if held.should_rebind(cx.config.clock.now()) || held.problem.is_some() || held.is_unconfirmed() {
        return renewal.reclaim(address, server, None);
    }

    let Response { outcome, refusers } = renewal.ask(Goal::Extend(address), None, RENEW_TIMEOUT)?;
    let may_have_moved = || confirmation::may_have_moved(cx, network, &held.lease);
    match outcome {
        Outcome::Rejected { .. } if refusers.contains(&server) => renewal.reclaim(address, server, Some(server)),
        Outcome::Rejected { .. } if may_have_moved() => renewal.reclaim(address, server, None),
        // Another server has no say in a lease that still works.
        Outcome::Rejected { .. } => Ok(Outcome::TimedOut(None)),
        // A new server may ignore a lease that it does not know (RFC 2131 section 4.3.2).
        Outcome::TimedOut(_) if held.doubted_since.is_some() && may_have_moved() => {
            renewal.reclaim(address, server, None)
        }
        outcome => Ok(outcome),
    }
}

impl Renewal<'_> {
    /// Runs one exchange with the server `only`, or with any.
    fn ask(&self, goal: Goal, only: Option<Ipv4Addr>, timeout: Duration) -> Result<Response, Error> {
        let Self { cx, network, endpoint, .. } = *self;
        let mut policy = subnet::lease_policy(&network.settings, &network.subnets);
        if let Some(server) = only {
            policy.servers = vec![server];
        }

        let mut exchange = client::new_exchange(cx, self.client.clone(), goal, policy, timeout)?;
        let outcome = client::run_exchange(cx, &self.lan, &mut exchange, self.is_canceled)?;
        client::report_refusals(cx, network, &endpoint.id, &endpoint.display_name(), &exchange);
        Ok(Response { outcome, refusers: exchange.refusals().iter().map(|refusal| refusal.server).collect() })
    }

    /// Requests a new lease for the `address` that `server` leased, or for another one if that address is refused.
    fn reclaim(&self, address: Ipv4Addr, server: Ipv4Addr, only: Option<Ipv4Addr>) -> Result<Outcome, Error> {
        let lease = match self.ask(Goal::Reclaim { address, server }, only, RECLAIM_TIMEOUT)?.outcome {
            Outcome::Lease(lease) if lease.address.addr() == address => lease,
            outcome => return Ok(outcome),
        };

        // The server may have reserved another address for this client. dnsmasq still grants the old one to a request
        // that has its server identifier, as the one above did, so the container would never move. Check with an
        // ordinary renewal, and start over with discovery if the server refuses that.
        let granter = Some(lease.server);
        match self.ask(Goal::Extend(address), granter, CONFIRM_TIMEOUT)?.outcome {
            Outcome::Rejected { .. } => Ok(self.ask(Goal::Obtain(Some(address)), granter, RECLAIM_TIMEOUT)?.outcome),
            Outcome::Lease(confirmed) => Ok(Outcome::Lease(confirmed)),
            Outcome::TimedOut(_) => Ok(Outcome::Lease(lease)),
        }
    }
}

/// Returns the lease's client, with the endpoint's current name, vendor class and MAC address.
fn current_client(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    held: &HeldLease,
    lan: &LanInterface,
) -> LeaseClient {
    // ipvlan uses the parent's MAC address, which changes if the parent is recreated.
    let client = &held.lease.client;
    let parent = cx.kernel.host_link(&lan.parent).ok().flatten();
    let mac = parent
        .and_then(|parent| acquire::mac_on_lan(cx, &network.name, network.settings.driver, client.id, &parent).ok());
    LeaseClient {
        hostname: held.hostname.clone(),
        vendor_class: client::vendor_class(network, &endpoint.options),
        mac: mac.unwrap_or(client.mac),
        id: client.id,
    }
}
