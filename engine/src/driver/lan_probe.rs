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

use crate::parts::lan::{Answers, Lan, MOMENT, Probe, is_answered};
use crate::parts::lans::Task;
use crate::parts::threads;
use crate::state::outsiders::{answered, probed_lan};
use crate::{Engine, Error};
use kernel::{AddressOwner, HostAddress};
use model::{Driver, Endpoint, ErrorCode, MacAddr, MacvlanMode, Network, NetworkId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How many addresses are probed ahead, and how few of them may be left before the next are: so many
/// attaches can come at once without waiting.
const AHEAD: usize = 48;
const LEAST: usize = 32;

/// How often in a row the next addresses are probed when machines have some of them.
const ROUNDS: usize = 32;

/// A LAN that remembers more addresses keeps only the next ones. After so many owners the thread stops probing a
/// network, because a device may answer for a whole IPv6 range.
const MANY: usize = 1024;

/// How often the thread reads what the open LANs have heard, so that their sockets do not overflow.
const REVIEW: Duration = Duration::from_secs(1);

/// Starts the thread that probes ahead of time.
pub(crate) fn start(engine: &Arc<Engine>) -> Result<JoinHandle<()>, Error> {
    let (lans, engine) = (Arc::clone(&engine.lans), Arc::downgrade(engine));
    let work = move || {
        let mut review_at = Instant::now() + REVIEW;
        while let Some(task) = lans.next(review_at) {
            let Some(engine) = engine.upgrade() else { return };
            match task {
                Task::Probe(network) => engine.probe_in_background(&network),
                Task::Review => {
                    engine.review_lans(Instant::now());
                    review_at = Instant::now() + REVIEW;
                }
            }
        }
    };
    threads::start("probe", work)
}

impl Engine {
    /// Has the thread probe a network's next addresses, if few are left that were probed.
    pub(crate) fn probe_soon(&self, network: &Network) {
        if self.needs_probes(network, LEAST) {
            self.lans.queue(&network.id);
        }
    }

    /// Returns when the address that an endpoint gets next has been probed, which it mostly has already.
    pub(crate) fn probe_next(&self, network: &Network) {
        self.probe_ahead(network, 1);
    }

    /// The same for an address that gets no last probe: earlier silence does not count.
    pub(crate) fn probe_next_anew(&self, network: &Network) {
        let next = self.upcoming(network, AHEAD);
        self.lan_if_open(network).inspect(|lan| lan.expire(|address| next.contains(address)));
        self.probe_next(network);
    }

    /// After a parent or its carrier came back: listens again, and probes what was given out meanwhile.
    pub(crate) fn probe_after_outage(&self, network: &Network) {
        if !self.state().endpoints.on(&network.id).is_empty() {
            // Not at once: the switch's end of the cable may come up a little later.
            self.open_lan(network).inspect(|lan| lan.repeat_after(REVIEW));
        }
    }

    fn probe_in_background(&self, network: &NetworkId) {
        let Ok(network) = self.state().network(network.as_str()).cloned() else { return };
        let earlier = self.state().addresses.outsiders.on(&network);
        if earlier.len() < MANY {
            self.probe_ahead(&network, LEAST);
            self.pass_over_taken(&network, &earlier);
        }
    }

    /// Closes the LANs that are idle, and probes ahead on the others: other hosts use up addresses, too.
    fn review_lans(&self, now: Instant) {
        for lan in self.lans.all() {
            let review = lan.review(now);
            let is_here = |network: &&Network| probed_lan(network) == Some(&lan.place.parent);
            let mut in_use: Vec<Network> = self.state().ready_networks().filter(is_here).cloned().collect();
            self.forget_given_out(&lan, &in_use);
            in_use.retain(|network| !self.state().endpoints.on(&network.id).is_empty());
            for network in &in_use {
                self.tell_conflicts(&lan, network, &review);
                self.probe_soon(network);
            }
            if review.idle && in_use.is_empty() {
                self.lans.close(|open| open.place == lan.place);
            }
        }
    }

    /// Has a LAN forget the addresses that endpoints of these networks have or had, on any host. Otherwise a later
    /// probe would wait for an endpoint that has left, and the LAN's table would grow for ever.
    fn forget_given_out(&self, lan: &Lan, networks: &[Network]) {
        let is_claimed = |a: &IpAddr| networks.iter().any(|network| self.state().addresses.has_claim(network, *a));
        let claimed: BTreeSet<IpAddr> = lan.heard().into_iter().filter(is_claimed).collect();
        lan.forget(|address| claimed.contains(address));
        if lan.remembered() > MANY {
            let next: BTreeSet<IpAddr> = networks.iter().flat_map(|network| self.upcoming(network, AHEAD)).collect();
            lan.forget(|address| !next.contains(address));
        }
    }

    /// The addresses that a network gives out next: so many of each subnet.
    fn upcoming(&self, network: &Network, count: usize) -> Vec<IpAddr> {
        let next = self.state().addresses.plan.upcoming(&network.name, count).unwrap_or_default();
        next.iter().map(|claim| claim.address).filter(|address| is_given_out(network, *address)).collect()
    }

    /// Those of these addresses that need a probe before an endpoint gets them.
    pub(crate) fn unprobed(&self, network: &Network, addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        match self.lan_if_open(network) {
            Some(lan) => lan.unprobed(addresses),
            None => addresses,
        }
    }

    fn needs_probes(&self, network: &Network, count: usize) -> bool {
        probed_lan(network).is_some() && !self.unprobed(network, self.upcoming(network, count)).is_empty()
    }

    /// Probes until the next `count` addresses are known to be nobody's.
    fn probe_ahead(&self, network: &Network, count: usize) {
        // Endpoints of other hosts answer, too: without their records they would be taken for strangers.
        if !self.needs_probes(network, count) || self.follow_network(network).is_err() {
            return;
        }
        let Some(lan) = self.open_lan(network) else { return };
        for _ in 0..ROUNDS {
            let _mine = lan.lock_ahead();
            if lan.unprobed(self.upcoming(network, count)).is_empty() || self.is_stopping() {
                return;
            }
            let mut answers = lan.ask(network, &lan.unprobed(self.upcoming(network, AHEAD)), &[]);
            // An endpoint may have been given one meanwhile.
            answers.retain(|(address, _)| !self.state().addresses.has_claim(network, *address));
            self.note_answers(network, &lan, &[], &answers);
        }
    }

    /// Sends the last probe for addresses that the plan has just chosen. It waits only for one that was not probed
    /// ahead, as happens when attaches come at once, and fails if somebody has that.
    pub(crate) fn probe_last(&self, network: &Network, chosen: &[IpAddr]) -> Result<Option<Probe>, Error> {
        let Some(lan) = self.lan_if_open(network) else { return Ok(None) };
        let chosen: Vec<IpAddr> = chosen.iter().copied().filter(|address| is_given_out(network, *address)).collect();
        lan.listen();
        let unprobed = lan.unprobed(chosen.clone());
        if !unprobed.is_empty() {
            self.refuse_owners(network, &lan, &lan.ask(network, &unprobed, &[]))?;
        }
        Ok(Some(lan.probe_last(&chosen)))
    }

    /// Waits so long, and fails if somebody has answered the last probe: his address is passed over from now on. `own`
    /// is the MAC address of the link that was made after the probe.
    pub(crate) fn refuse_answered(
        &self,
        network: &Network,
        probe: &Probe,
        own: Option<MacAddr>,
        wait: Duration,
    ) -> Result<(), Error> {
        // The new link may speak unasked, but it gets the probe only if a VEPA switch sends that back. So a reply from
        // its MAC address is from another host's container, whose MAC address follows from the same IPv4 address.
        let reflected = network.settings.driver == Driver::Macvlan { mode: MacvlanMode::Vepa };
        let is_stranger = |by: &AddressOwner| Some(by.mac) != own || by.arp_reply && !reflected;
        let answers: Answers =
            probe.owners(wait).into_iter().filter(is_stranger).map(|by| (by.address, by.mac)).collect();
        // He may have taken more addresses, or be a new proxy.
        self.refuse_owners(network, &probe.lan, &answers).inspect_err(|_| probe.lan.expire(|_| true))
    }

    fn refuse_owners(&self, network: &Network, lan: &Lan, answers: &Answers) -> Result<(), Error> {
        let Some((address, mac)) = answers.first() else { return Ok(()) };
        self.note_answers(network, lan, &[], answers);
        Err(in_use(network, lan, *address, *mac))
    }

    /// Keeps from endpoints what somebody answered for. Of the addresses that were asked for `again`, frees the others.
    fn note_answers(&self, network: &Network, lan: &Lan, again: &[IpAddr], answers: &Answers) {
        let parent = &lan.place.parent;
        let mut state = self.state();
        // Without a carrier nobody can answer.
        for address in again.iter().filter(|again| lan.has_carrier() && !is_answered(answers, **again)) {
            state.forget_outsider(network, *address);
        }
        for (address, mac) in answers.iter().filter(|(address, _)| !again.contains(address)) {
            tracing::info!(network = %network.name, %address, %mac, "skipping IP address that is in use on the LAN");
            state.note_outsider(network, *address, answered(parent, *mac));
        }
    }

    /// Probes addresses that nobody in the plan has, and keeps from endpoints just those that somebody answers for.
    pub(crate) fn pass_over_taken(&self, network: &Network, addresses: &[IpAddr]) {
        let Some(lan) = addresses.first().and_then(|_| self.open_lan(network)) else { return };
        let again = self.heard_among(network, addresses);
        self.note_answers(network, &lan, &again, &lan.ask(network, addresses, &again));
    }

    /// For a pool that is full: frees the addresses of machines that have left the LAN.
    pub(crate) fn free_abandoned(&self, reference: &str) {
        let Ok(network) = self.state().network(reference).cloned() else { return };
        let heard = self.state().addresses.outsiders.on(&network);
        self.pass_over_taken(&network, &heard);
    }

    /// Refuses addresses that somebody on the LAN answers for. They were asked for by name, and are nobody's in the
    /// plan.
    pub(crate) fn refuse_taken(&self, network: &Network, wanted: &[IpAddr]) -> Result<(), Error> {
        let is_free = |a: &IpAddr| !self.state().addresses.has_claim(network, *a) && network.subnet_of(*a).is_some();
        let free: Vec<IpAddr> = wanted.iter().copied().filter(is_free).collect();
        let Some(lan) = free.first().and_then(|_| self.open_lan(network)) else { return Ok(()) };
        let again = self.heard_among(network, &free);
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
        self.note_answers(network, &lan, &again, &found);
        Ok(())
    }

    /// Those of these addresses that somebody on the LAN had when he was asked.
    pub(crate) fn heard_among(&self, network: &Network, addresses: &[IpAddr]) -> Vec<IpAddr> {
        let state = self.state();
        addresses.iter().copied().filter(|a| state.addresses.outsiders.has(network, *a).is_some()).collect()
    }

    /// Asks the LAN for the addresses that endpoints of this host had, which it gives out again while the store is
    /// away. A machine that has taken one keeps it; if that one is `wanted` by name, this is an error.
    pub(crate) fn look_at_vacant(&self, network: &Network, wanted: &[IpAddr]) -> Result<(), Error> {
        let vacant = self.state().outbox.vacant_on(&network.id);
        let Some(lan) = vacant.first().and_then(|_| self.open_lan(network)) else { return Ok(()) };
        let addresses: Vec<IpAddr> = vacant.iter().map(|(address, _)| *address).collect();
        let again = self.heard_among(network, &addresses);
        let mut answers = lan.ask(network, &addresses, &again);
        // What is left of an endpoint's own namespace may answer, too.
        answers.retain(|(address, mac)| !vacant.contains(&(*address, Some(*mac))));
        self.note_answers(network, &lan, &again, &answers);
        let state = self.state();
        let taken = wanted.iter().find_map(|a| Some((a, state.addresses.outsiders.has(network, *a)?)));
        taken.map_or(Ok(()), |(address, who)| {
            Err(Error::Conflict(
                ErrorCode::AddressInUse,
                format!("network {}: address {address} is already in use: {who}", network.name),
            ))
        })
    }

    /// Notes that an endpoint had its addresses until now, and so nobody else.
    pub(crate) fn note_left(&self, network: &Network, endpoint: &Endpoint) {
        let Some(lan) = self.lan_if_open(network) else { return };
        endpoint.ep_iface.addresses().for_each(|address| lan.note_left(address.addr(), endpoint.ep_iface.mac));
    }

    /// Looks which addresses this host has now, and which routers.
    pub(crate) fn look_at_own_addresses(&self) -> Result<(), Error> {
        let failed = || Error::kernel("inspect", "the host's addresses");
        let addresses = self.kernel.host_addresses(None).map_err(failed())?;
        let links: BTreeMap<u32, String> =
            self.kernel.host_links().map_err(failed())?.into_iter().map(|link| (link.index, link.name)).collect();
        let own = |seen: HostAddress| Some((links.get(&seen.link)?.clone(), seen.address.addr()));
        let own = addresses.into_iter().filter_map(own).filter(|(_, address)| !address.is_loopback()).collect();
        let mut routes = self.kernel.host_routes(None).map_err(Error::kernel("inspect", "the host's routes"))?;
        // The default route's first: a network that is to have a gateway gets the first that fits.
        routes.sort_by_key(|route| route.route.destination.prefix_len());
        let mut state = self.state();
        state.addresses.outsiders.own = own;
        state.addresses.outsiders.routers = routes.into_iter().filter_map(|r| r.route.via).collect();
        state.refresh_outsiders();
        Ok(())
    }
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

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;
    use std::time::{Duration, Instant};

    /// Of two attaches at once, both have looked at the next address alone, and one gets the address after it.
    #[test]
    fn the_last_probe_waits_for_a_machine_that_was_heard() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        host.engine.probe_next(&network);
        let (second, mac) = (host.engine.upcoming(&network, 2)[1], "02:00:00:00:00:03".parse().unwrap());
        host.kernel.add_slow_neighbor(&"eth0".parse().unwrap(), second, mac, Duration::from_millis(300));
        // What is heard of an address counts also when its silence has expired.
        host.engine.lan_if_open(&network).unwrap().expire(|_| true);
        assert!(host.engine.probe_last(&network, &[second]).is_err());
    }

    #[test]
    fn a_lan_stays_open_while_it_has_endpoints_and_a_little_longer() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let is_open_after = |seconds| {
            host.engine.review_lans(Instant::now() + Duration::from_secs(seconds));
            host.engine.lan_if_open(&network).is_some()
        };
        let endpoint = host.attach(&network, "a");
        assert!(is_open_after(3600));
        host.detach(&endpoint);
        assert!(is_open_after(0));
        testkit::until!(!is_open_after(3600));
    }
}
