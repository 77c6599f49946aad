//! Checks that a network's DHCP server responds, long before any lease expires.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dhcp::Goal;
use kernel::LanInterface;
use model::{Endpoint, Lease, LeaseClient, Network, Problem, Subject};

use crate::context::Context;
use crate::interfaces::{lan, mac_filter};
use crate::managers::board::outcome::{Culprit, Fault, Outcome};
use crate::managers::board::test_names;
use crate::managers::dhcp::client::DISCOVER_TIMEOUT;
use crate::managers::dhcp::{DhcpManager, client, release, resume, subnet};

/// Time to wait for the response to a DHCPREQUEST, which covers one retransmission.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the IDs of the DHCP networks that have local endpoints, or that no server has answered yet.
pub(crate) fn leased_networks(cx: &Context) -> BTreeSet<String> {
    let registry = cx.registry.lock();
    registry
        .ready_networks()
        .filter(|network| network.settings.dhcp)
        .filter(|network| registry.endpoints.count_on(&network.id) > 0 || !network.ipv4())
        .map(|network| network.id.to_string())
        .collect()
}

impl DhcpManager {
    /// Tests whether any server responds on the LAN of the network with the ID `subject`. Returns `None` if the check
    /// does not apply.
    ///
    /// It asks to extend an existing lease, which uses no address. Only if that goes unanswered does it ask for an
    /// offer, because a server may ignore requests for leases that it has forgotten (RFC 2131 section 4.3.2).
    pub(crate) fn check_server(&self, cx: &Context, subject: &str) -> Option<Outcome> {
        let (network, leased) = {
            let registry = cx.registry.lock();
            let network = registry.network(subject).ok().filter(|network| network.settings.dhcp)?.clone();
            let leased = registry
                .endpoints
                .on(&network.id)
                .into_iter()
                .filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id))
                .filter_map(|endpoint| Some((endpoint, self.lease(&endpoint.id)?)))
                .find(|(_, held)| held.before.is_none());
            (network, leased.map(|(endpoint, held)| (endpoint.clone(), held.lease)))
        };
        let lan = lan::lan_interface(cx, &network)?;
        if !lan::is_connected(cx, &lan.parent) {
            return None;
        }

        let Some(responded) = self.server_responds(cx, &network, &lan, leased.as_ref()) else {
            return Some(Outcome::Unknown("the request could not be sent".into()));
        };
        if responded {
            self.silence.lock().remove(&network.id);
            return Some(Outcome::Passed);
        }

        self.extend_silence(&network.id, resume::SHORT_TIMEOUT);
        let gateway = mac_filter::find_gateway(cx, &lan.parent, &network.subnets);
        let problem = client::silence_problem(cx, &lan, gateway);
        Some(Outcome::Failed(fault(&network, &lan, problem)))
    }

    /// Records that a server has responded to a real request.
    pub(super) fn record_response(&self, cx: &Context, network: &Network) {
        self.silence.lock().remove(&network.id);
        self.board.record(cx, test_names::DHCP_SERVER, network.id.as_str(), Instant::now(), Outcome::Passed);
    }

    /// Records that a real request went unanswered, although it was repeated for many seconds.
    pub(super) fn record_silence(&self, cx: &Context, network: &Network, lan: &LanInterface, problem: Problem) {
        let outcome = Outcome::Confirmed(fault(network, lan, problem));
        self.board.record(cx, test_names::DHCP_SERVER, network.id.as_str(), Instant::now(), outcome);
    }

    /// Returns whether a server responds to a request for an endpoint's lease or makes an offer, or `None` if asking
    /// failed.
    fn server_responds(
        &self,
        cx: &Context,
        network: &Network,
        lan: &LanInterface,
        leased: Option<&(Endpoint, Lease)>,
    ) -> Option<bool> {
        let has_responded = match leased {
            Some((endpoint, lease)) => self.responds_to_renewal(cx, network, lan, endpoint, lease)?,
            None => false,
        };
        let needs_settings = self.doubted_settings.lock().remove(&network.id);
        if has_responded && !needs_settings {
            return Some(true);
        }

        let outcome = ask_for_offer(cx, network, lan)?;
        if let dhcp::Outcome::Lease(offer) = &outcome {
            self.remember_offer(cx, &network.id, offer);
        }
        Some(has_responded || outcome != dhcp::Outcome::TimedOut(None))
    }

    /// Returns whether the server renews the lease of a local endpoint, but then has no offer for a new client.
    pub(crate) fn pool_seems_full(&self, cx: &Context, network: &Network) -> bool {
        let Some(lan) = lan::lan_interface(cx, network) else { return false };
        let endpoints = cx.registry.lock().ready_endpoints(&network.id);
        let leased = endpoints.iter().find_map(|endpoint| {
            Some((endpoint, self.endpoints.lock().get(&endpoint.id)?.lease.as_ref()?.lease.clone()))
        });
        let Some((endpoint, lease)) = leased else { return false };

        self.responds_to_renewal(cx, network, &lan, endpoint, &lease) == Some(true)
            && ask_for_offer(cx, network, &lan) == Some(dhcp::Outcome::TimedOut(None))
            && !cx.threads.is_stopping()
    }

    /// Returns whether a server responds to a request for `lease`. Only a real renewal acts on the response, but a
    /// refusal by the lease's server brings that forward.
    fn responds_to_renewal(
        &self,
        cx: &Context,
        network: &Network,
        lan: &LanInterface,
        endpoint: &Endpoint,
        lease: &Lease,
    ) -> Option<bool> {
        let policy = subnet::lease_policy(&network.settings, &network.subnets);
        let goal = Goal::Extend(lease.address.addr());
        let mut exchange = client::new_exchange(cx, lease.client.clone(), goal, policy, REQUEST_TIMEOUT).ok()?;
        let outcome = client::run_exchange(cx, lan, &mut exchange, &|| false).ok();
        client::report_refusals(cx, network, &endpoint.id, &endpoint.display_name(), &exchange);

        if exchange.refusals().iter().any(|refusal| refusal.server == lease.server)
            && let Some(held) = self.endpoints.lock().get_mut(&endpoint.id).and_then(|own| own.lease.as_mut())
        {
            held.renew_soon(cx.config.clock.now());
            cx.threads.signal.wake();
        }
        // The request may have revived a lease that a concurrent detach released.
        if !self.client_ids().contains(&lease.client.id) {
            release::end_unused(cx, network, lease);
            self.release_ended(cx);
        }
        Some(outcome? != dhcp::Outcome::TimedOut(None))
    }
}

fn fault(network: &Network, lan: &LanInterface, problem: Problem) -> Fault {
    Fault::of(Culprit::DhcpServer(lan.parent.clone()), problem.into_finding(Subject::Network, &network.name))
}

/// Asks for an offer with this host's own client identity, and never accepts it. Returns `None` if asking failed.
pub(super) fn ask_for_offer(cx: &Context, network: &Network, lan: &LanInterface) -> Option<dhcp::Outcome> {
    let mac = if lan.use_macvlan {
        lan.mac
    } else {
        let parent = cx.kernel.host_link(&lan.parent).ok()??;
        parent.mac?
    };

    let vendor_class = network.settings.dhcp_client.vendor_class.clone();
    let client = LeaseClient { vendor_class, ..LeaseClient::new(mac, lan.mac) };
    let policy = subnet::lease_policy(&network.settings, &network.subnets);
    let mut exchange = client::new_exchange(cx, client, Goal::Discover, policy, DISCOVER_TIMEOUT).ok()?;
    client::run_exchange(cx, lan, &mut exchange, &|| false).ok()
}
