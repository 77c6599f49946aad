//! Addresses that stand alone for a while: an engine asks for an address before it names the endpoint that is to have
//! it, and gives it back after that endpoint is gone. Such a claim's value says whose it is: `docker <host> <ms>`,
//! engine, host and since when; while an endpoint has the address it is `endpoint <id>` as any other. Both changes are
//! part of the endpoint's own transaction. One that no endpoint took in time is swept: whoever asked is gone.

use crate::driver::dhcp::not_by_plan;
use crate::state::reserved_addresses::{ReservedAddress, Wanted, owner};
use crate::system::now;
use crate::{Engine, Error, records};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::view::Finding;
use model::{ErrorCode, FindingCode, Network, NetworkId, Runtime, Timestamp};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use store::Txn;

/// How often a dynamic address that another host was quicker with is asked for.
const TRIES: usize = 64;

/// How long the last probe for an address waits: Docker asks for the address alone, so no link is made meanwhile.
const LAST_PROBE: Duration = Duration::from_millis(2);

impl Engine {
    /// Claims an address of a network for an endpoint to come; with its subnet's prefix length.
    pub(crate) fn claim_alone(&self, engine: Runtime, network: &NetworkId, wanted: Wanted) -> Result<IpNet, Error> {
        let known = self.state().network(network.as_str())?.clone();
        if known.settings.dhcp {
            return Err(not_by_plan(&known.name));
        }
        if let Some(reason) = self.away() {
            let by_name = if let Wanted::Address(address) = wanted { Some(address) } else { None };
            self.look_at_vacant(&known, by_name.as_slice())?;
            let name = known.name.to_string();
            return self.lend(network, wanted)?.ok_or(Error::AwayAddress { network: name, reason });
        }
        self.settle_outbox(network);
        let known = self.state().network(network.as_str())?.clone();
        self.follow_network(&known)?;
        if let Wanted::Address(address) = wanted {
            // Of a container that ended while nobody could be told of it.
            let holders = self.state().holders(&known, address);
            self.detach_ended(holders)?;
        }
        for tries in 0..TRIES {
            match self.try_claim(engine, network, wanted) {
                Ok(Some(claimed)) => return Ok(claimed),
                Ok(None) => {}
                Err(error) if tries == 0 && error.is_network_full() => self.free_abandoned(network.as_str()),
                Err(error) => return Err(error),
            }
        }
        Err(Error::Conflict(
            ErrorCode::Busy,
            format!(
                "failed to allocate an IP address: other hosts claimed all {TRIES} candidates first; hint: try again"
            ),
        ))
    }

    /// Probes the addresses of an endpoint that were not claimed beforehand: Docker's own address plan chose them, or
    /// with `--ipam-driver null` ours is about to.
    pub(crate) fn probe_for_handoff(
        &self,
        network: &Network,
        v4: Option<Ipv4Net>,
        v6: Option<Ipv6Net>,
    ) -> Result<(), Error> {
        let given: Vec<IpAddr> = v4.map(|a| a.addr().into()).into_iter().chain(v6.map(|a| a.addr().into())).collect();
        if given.is_empty() {
            self.probe_next_anew(network);
        }
        self.refuse_taken(network, &given).map_err(|error| {
            Error::Conflict(
                error.code(),
                format!("{error}; hint: choose another --ip, or create the network with --ipam-driver trunkline"),
            )
        })
    }

    fn await_last_probe(&self, network: &Network, address: IpAddr) -> Result<(), Error> {
        let probe = self.probe_last(network, &[address])?;
        probe.map_or(Ok(()), |probe| self.refuse_answered(network, &probe, None, LAST_PROBE))
    }

    /// None: another host, or a machine on the LAN, was quicker.
    fn try_claim(&self, engine: Runtime, network: &NetworkId, wanted: Wanted) -> Result<Option<IpNet>, Error> {
        if let Wanted::Address(address) = wanted
            && let Some(again) = self.asked_again(network, address)
        {
            return Ok(Some(again));
        }
        let known = self.state().network(network.as_str())?.clone();
        match wanted {
            Wanted::Address(address) => self.refuse_taken(&known, &[address])?,
            Wanted::In(_) => self.probe_next(&known),
        }
        let (network, claimed) = {
            let mut state = self.state();
            let network = state.network(network.as_str())?.clone();
            let claimed = match wanted {
                Wanted::Address(address) => state.addresses.claim(&network, address),
                Wanted::In(subnet) => {
                    let claimed = state.addresses.plan.claim_dynamic_in(&network.name, &subnet);
                    claimed.map_err(Error::ipam(&network.name))
                }
            };
            (network, claimed?)
        };
        if matches!(wanted, Wanted::In(_)) && self.await_last_probe(&network, claimed.address).is_err() {
            let _ = self.state().addresses.plan.release(&network.name, claimed.address);
            return Ok(None);
        }
        let (key, since) = (records::claim_key(&network, claimed.address), now());
        let txn = Txn::new().exists(records::network_key(&network.id)).absent(key.clone());
        let committed = self.store.commit(txn.put(key.clone(), owner(engine, &self.this_host.id, since)));
        let outcome = committed.inspect_err(|e| self.store_failed(e)).map_err(Error::store("claim", claimed.address));
        let mut state = self.state();
        match outcome {
            Ok(commit) => {
                let (network, address) = (network.id, claimed.address);
                let fixed = matches!(wanted, Wanted::Address(_));
                let claim = ReservedAddress { network, address, revision: commit.revision, since, fixed, called: None };
                state.addresses.reserved.insert(key, claim);
                Ok(Some(claimed.cidr()))
            }
            Err(error) => {
                let _ = state.addresses.plan.release(&network.name, claimed.address);
                if error.conflicting_key() != Some(key.as_str()) {
                    return Err(error);
                }
                if error.conflicting_revision().is_none_or(|found| found > state.sync.seen) {
                    state.addresses.note_others_claim(&key, &network.name, claimed.address);
                }
                match wanted {
                    Wanted::In(_) => Ok(None),
                    Wanted::Address(address) => Err(Error::Conflict(
                        ErrorCode::AddressInUse,
                        format!("network {}: address {address} is already in use on another host", network.name),
                    )),
                }
            }
        }
    }

    /// An address that this host claimed already and that no endpoint has: a client that lost the answer asks again,
    /// and so does an engine that was killed in between.
    fn asked_again(&self, network: &NetworkId, address: IpAddr) -> Option<IpNet> {
        let mut state = self.state();
        let known = state.networks.get(network)?;
        let (key, subnet) = (records::claim_key(known, address), known.subnet_of(address)?.prefix);
        state.reserved_for(network, &key)?.since = now();
        IpNet::new(address, subnet.prefix_len()).ok()
    }

    /// Gives an address back that stands alone. What an endpoint has goes with the endpoint.
    pub(crate) fn release_alone(&self, network: &Network, address: IpAddr) -> Result<(), Error> {
        if self.take_back(&network.id, address)? {
            return Ok(());
        }
        let key = records::claim_key(network, address);
        let claim = {
            let mut state = self.state();
            let has = |e: &&model::Endpoint| e.ep_iface.addresses().any(|a| a.addr() == address);
            let holder = state.endpoints.on(&network.id).into_iter().find(has).map(|e| e.id.clone());
            if let Some(handoff) = holder.and_then(|id| state.engines.handoff.get_mut(&id)) {
                handoff.leased = false;
            }
            let Some(claim) = state.addresses.reserved.get_mut(&key) else { return Ok(()) };
            // Where the store is away the sweep comes back to it.
            claim.since = Timestamp(0);
            claim.clone()
        };
        if self.away().is_some() { Ok(()) } else { self.drop_claim(&key, &claim) }
    }

    fn drop_claim(&self, key: &str, claim: &ReservedAddress) -> Result<(), Error> {
        match self.store.commit(Txn::new().unchanged(key, claim.revision).delete(key)) {
            Err(error) if !error.is_conflict() => {
                self.store_failed(&error);
                return Err(Error::store("release", claim.address)(error));
            }
            // Somebody else released it.
            _ => {}
        }
        let mut state = self.state();
        if state.addresses.reserved.get(key).is_some_and(|known| known.revision == claim.revision) {
            state.addresses.reserved.remove(key);
            state.release_claim(&claim.network, claim.address, claim.fixed);
        }
        Ok(())
    }

    /// Releases the claims that nobody has come for, and those of networks that are gone.
    pub(crate) fn sweep_claims(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        if !dry_run {
            self.end_loans(None)?;
        }
        if self.away().is_some() {
            return Ok(Vec::new());
        }
        let old: BTreeMap<String, ReservedAddress> = {
            let state = self.state();
            let stale = |c: &ReservedAddress| self.is_stale(c.since) || !state.networks.contains_key(&c.network);
            let all = state.addresses.reserved.iter().filter(|(_, claim)| stale(claim));
            all.map(|(key, claim)| (key.clone(), claim.clone())).collect()
        };
        let mut done = Vec::new();
        for (key, claim) in old {
            done.push(Finding::new(
                FindingCode::UnusedReservation,
                "claim",
                &key,
                "IP address was reserved but never used",
            ));
            if !dry_run {
                self.drop_claim(&key, &claim)?;
            }
        }
        Ok(done)
    }

    /// Whether what an engine asked for has waited for its next step for too long.
    pub(crate) fn is_stale(&self, since: Timestamp) -> bool {
        u128::from(now().0.saturating_sub(since.0)) > self.this_host.engine_grace.as_millis()
    }

    /// Releases what stands alone on a network that is to go.
    pub(crate) fn release_all_alone(&self, network: &NetworkId) -> Result<(), Error> {
        let all: Vec<_> = {
            let state = self.state();
            let here = state.addresses.reserved.iter().filter(|(_, c)| c.network == *network);
            here.map(|(key, claim)| (key.clone(), claim.clone())).collect()
        };
        all.iter().try_for_each(|(key, claim)| self.drop_claim(key, claim))
    }
}
