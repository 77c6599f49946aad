//! Asks for the lease of a starting container, and decides how long it waits for a server.
//!
//! Docker connects the containers of a network one at a time, so each wait delays all that follow. A returning client
//! therefore only has its lease confirmed, and a server's silence is remembered until it responds again.

use std::net::Ipv4Addr;
use std::time::Duration;

use dhcp::{Goal, Outcome};
use kernel::{LanInterface, Netns};
use ledger::{Holder, Slot};
use model::{EndpointId, FindingCode, Lease, LeaseClient, MacAddr, Network};

use crate::Error;
use crate::context::Context;
use crate::interfaces::mac_filter;
use crate::managers::board::test_names;
use crate::managers::dhcp::client::DISCOVER_TIMEOUT;
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::resume::StoppedServer;
use crate::managers::dhcp::{DhcpManager, client, kept, resume, subnet};

/// The shortest `dhcp_timeout` whose expiry suggests that the server is down. dnsmasq spends three seconds on each new
/// client, and serves one at a time.
const CONCLUSIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a returning client gives a server that is known to be silent. A confirmation takes a few milliseconds.
const MIN_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a server has to show that it is running, by renewing a lease.
const PROOF_TIMEOUT: Duration = Duration::from_secs(1);

/// One client's attempt to obtain a lease during an attach.
pub(super) struct Acquisition<'a> {
    pub(super) cx: &'a Context,
    pub(super) network: &'a Network,
    pub(super) lan: &'a LanInterface,
    pub(super) client: &'a LeaseClient,
    /// The ID and display name of the future endpoint.
    pub(super) id: &'a EndpointId,
    pub(super) name: &'a str,
    /// The namespace that is being attached.
    pub(super) netns: Netns,
    /// The container, or `None` if it requests an address, which it may then take from any stopped container.
    pub(super) holder: Option<Holder>,
    /// Whether the user has chosen the client's MAC address, or the IP address from which it derives.
    pub(super) has_chosen_mac: bool,
    /// See [`crate::RuntimeEndpoint::precedes_dhcp_server`].
    pub(super) precedes_server: bool,
}

impl Acquisition<'_> {
    /// Returns the client's MAC address if no unrelated machine can have it, because it is this host's or derives from
    /// this host's ID.
    pub(super) fn own_mac(&self) -> Option<MacAddr> {
        if self.has_chosen_mac { None } else { Some(self.client.mac) }
    }

    fn ask(&self, goal: Goal, timeout: Duration) -> Result<Outcome, Error> {
        let policy = subnet::lease_policy(&self.network.settings, &self.network.subnets);
        let mut exchange = client::new_exchange(self.cx, self.client.clone(), goal, policy, timeout)?;
        let outcome = client::run_exchange(self.cx, self.lan, &mut exchange, &|| self.is_canceled());
        client::report_refusals(self.cx, self.network, self.id, self.name, &exchange);
        outcome
    }

    /// Returns whether the server renews another client's `lease`, which shows that it is running and still has it.
    fn is_renewed(&self, lease: Lease) -> Result<bool, Error> {
        let policy = subnet::lease_policy(&self.network.settings, &self.network.subnets);
        let goal = Goal::Extend(lease.address.addr());
        let mut exchange = client::new_exchange(self.cx, lease.client, goal, policy, PROOF_TIMEOUT)?;
        let outcome = client::run_exchange(self.cx, self.lan, &mut exchange, &|| self.is_canceled())?;
        Ok(matches!(outcome, Outcome::Lease(_)))
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.network.settings.dhcp_client.timeout.into())
    }

    fn is_canceled(&self) -> bool {
        // A runtime that gives up on the attach deletes the namespace.
        let Some(sandbox) = self.netns.namespace() else { return false };
        matches!(self.cx.kernel.sandbox_exists(sandbox), Ok(false))
    }

    /// Returns whether the exchange ran to its timeout without any response.
    fn is_silence(&self, outcome: &Outcome) -> bool {
        *outcome == Outcome::TimedOut(None) && !self.cx.threads.is_stopping() && !self.is_canceled()
    }
}

/// The result of a successful request for a lease.
pub(super) enum Acquired {
    /// A server granted the lease. Its address may be in use.
    Granted(Box<Lease>),
    /// No server responded, so the client starts with a lease that has yet to be confirmed.
    Unconfirmed(Box<HeldLease>),
}

impl DhcpManager {
    /// Requests one lease. A client that has a `previous` one falls back on it if no server responds.
    pub(super) fn request_lease(
        &self,
        acquisition: &Acquisition<'_>,
        preferred: Option<Ipv4Addr>,
        previous: Option<Lease>,
    ) -> Result<Acquired, Error> {
        let Acquisition { cx, network, lan, .. } = *acquisition;
        let stopped = self.stopped_server(cx, network);
        let preferred = previous.as_ref().map(|lease| lease.address.addr()).or(preferred);
        if let Some(previous) = previous
            && let Some(acquired) = self.confirm(acquisition, previous, stopped.is_some())?
        {
            return Ok(acquired);
        }
        if let Some(server) = stopped.as_ref().filter(|_| acquisition.precedes_server)
            && let Some(held) = self.presume_lease(acquisition, server)
        {
            return Ok(Acquired::Unconfirmed(Box::new(held)));
        }

        let mut outcome = self.discover(acquisition, preferred, stopped.is_some())?;
        if acquisition.is_silence(&outcome) && stopped.is_none() {
            outcome = self.discover_in_full_pool(acquisition, preferred)?;
        }
        // A refusal or an unusable offer also shows that a server responds.
        if outcome != Outcome::TimedOut(None) {
            self.record_response(cx, network);
        }
        if let Outcome::Lease(lease) = outcome {
            return Ok(Acquired::Granted(Box::new(lease)));
        }

        let reason = if !acquisition.is_silence(&outcome) {
            client::describe_failure(cx, &outcome, lan)
        } else if let Some(server) = &stopped {
            describe_stopped(server)
        } else {
            self.extend_silence(&network.id, acquisition.timeout());
            self.report_silence(cx, network, lan)
        };
        Err(client::no_lease(&network.name, reason))
    }

    /// Asks the server to confirm the `previous` lease, and resumes it if there is no response. Returns `None` if the
    /// client must go on like a new one.
    fn confirm(
        &self,
        acquisition: &Acquisition<'_>,
        previous: Lease,
        is_server_stopped: bool,
    ) -> Result<Option<Acquired>, Error> {
        let Acquisition { cx, network, lan, .. } = *acquisition;
        let known_silence = self.silence(&network.id);
        let mut required_silence = resume::silence_timeout(acquisition.cx, &previous, acquisition.timeout());
        if is_server_stopped {
            required_silence = Duration::ZERO;
        }

        let goal = Goal::Confirm { address: previous.address.addr(), server: previous.server };
        let outcome = acquisition.ask(goal, required_silence.saturating_sub(known_silence).max(MIN_TIMEOUT))?;
        if acquisition.is_silence(&outcome) {
            self.extend_silence(&network.id, required_silence);
            let Some(resumed) = self.resume_lease(acquisition, previous) else { return Ok(None) };
            if known_silence < required_silence {
                self.report_silence(cx, network, lan);
            }
            return Ok(Some(Acquired::Unconfirmed(Box::new(resumed))));
        }

        if outcome != Outcome::TimedOut(None) {
            self.record_response(cx, network);
        }
        let Outcome::Lease(lease) = outcome else { return Ok(None) };
        Ok(Some(Acquired::Granted(Box::new(lease))))
    }

    /// Asks any server for a lease. Even if none is expected to respond, waits as long as an offer can take, because
    /// the server may have returned or been replaced.
    fn discover(
        &self,
        acquisition: &Acquisition<'_>,
        preferred: Option<Ipv4Addr>,
        is_server_stopped: bool,
    ) -> Result<Outcome, Error> {
        let Acquisition { cx, network, .. } = *acquisition;
        let goal = Goal::Obtain(preferred);
        let timeout = acquisition.timeout();
        if is_server_stopped || timeout <= DISCOVER_TIMEOUT {
            return acquisition.ask(goal, timeout.min(DISCOVER_TIMEOUT));
        }
        if self.silence(&network.id).is_zero() && expendable_lease(cx, network).is_none() {
            return acquisition.ask(goal, timeout);
        }

        let outcome = acquisition.ask(goal.clone(), DISCOVER_TIMEOUT)?;
        if matches!(outcome, Outcome::Lease(_)) {
            return Ok(outcome);
        }

        // Shorten the wait by the time for which the server is known to have been silent. Read that again here, because
        // a response to another client may have reset it in the meantime.
        let mut remaining = timeout - DISCOVER_TIMEOUT;
        if acquisition.is_silence(&outcome) {
            remaining = remaining.saturating_sub(self.silence(&network.id));
        }
        // A server whose pool is full is as silent as one that is down. If it renews a finished job's lease, it is
        // running, so release that lease to make room, and ask again.
        if let Some((key, lease)) = expendable_lease(cx, network)
            && acquisition.is_renewed(lease)?
        {
            self.release(cx, vec![key]);
            remaining = remaining.max(DISCOVER_TIMEOUT);
        }
        if remaining.is_zero() { Ok(outcome) } else { acquisition.ask(goal, remaining) }
    }

    /// Gives up the lease of an abandoned container for a client that got no offer, if the server proves to be running.
    fn discover_in_full_pool(
        &self,
        acquisition: &Acquisition<'_>,
        preferred: Option<Ipv4Addr>,
    ) -> Result<Outcome, Error> {
        let Acquisition { cx, network, .. } = *acquisition;
        let Some((key, lease)) = abandoned_lease(cx, network) else { return Ok(Outcome::TimedOut(None)) };
        if !acquisition.is_renewed(lease)? {
            return Ok(Outcome::TimedOut(None));
        }

        // The server is running, but it may have been down until a moment ago, with a pool that is not full. Ask once
        // more before giving up the lease.
        let outcome = acquisition.ask(Goal::Obtain(preferred), DISCOVER_TIMEOUT)?;
        if !acquisition.is_silence(&outcome) {
            return Ok(outcome);
        }
        self.release(cx, vec![key]);
        acquisition.ask(Goal::Obtain(preferred), DISCOVER_TIMEOUT)
    }

    /// Reports a request to which no server responded, and returns the reason for an error message.
    pub(crate) fn report_silence(&self, cx: &Context, network: &Network, lan: &LanInterface) -> String {
        let problem = client::silence_problem(cx, lan, mac_filter::find_gateway(cx, &lan.parent, &network.subnets));
        let reason = client::describe_silence(lan, &problem);

        let timeout = Duration::from_secs(network.settings.dhcp_client.timeout.into());
        if problem.code == FindingCode::DhcpServerUnreachable && timeout < CONCLUSIVE_TIMEOUT {
            self.board.suspect(test_names::DHCP_SERVER, network.id.as_str());
        } else if problem.code != FindingCode::ParentNoCarrier {
            self.record_silence(cx, network, lan, problem);
        }
        reason
    }
}

/// Returns the key and the lease of an address that a finished job can give back to the server.
fn expendable_lease(cx: &Context, network: &Network) -> Option<(String, Lease)> {
    let registry = cx.registry.lock();
    key_and_lease(registry.ledger().expendable_lease(kept::is_on_lan(&registry, network), cx.config.clock.now())?)
}

/// Like [`expendable_lease`], for a container that was only tried out.
fn abandoned_lease(cx: &Context, network: &Network) -> Option<(String, Lease)> {
    let registry = cx.registry.lock();
    key_and_lease(registry.ledger().abandoned_lease(kept::is_on_lan(&registry, network), cx.config.clock.now())?)
}

fn key_and_lease(slot: &Slot) -> Option<(String, Lease)> {
    let (leases, _) = slot.kept_leases()?;
    Some((slot.place.key.clone(), leases.v4.clone()))
}

fn describe_stopped(StoppedServer { address, name }: &StoppedServer) -> String {
    let container = name.as_ref().map_or_else(|| "a container".to_owned(), |name| format!("container {name}"));
    format!("DHCP server {address} is {container} on this host, which is not running; hint: start it first")
}
