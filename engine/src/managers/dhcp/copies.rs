//! Keeps a copy of a host, such as a cloned VM, away from the leases of the original.
//!
//! Both hosts have the same records, so their containers are the same DHCP clients. The server would confirm a lease to
//! both, and end it at the request of either.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::{Endpoint, EndpointId, ErrorCode, Lease, Network};

use crate::Error;
use crate::context::Context;
use crate::managers::dhcp::DhcpManager;
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::request::Acquisition;
use crate::managers::probe::conflicts;
use crate::managers::probe::duplicates::{self, DuplicateMac};

const CHECK_HINT: &str = "see the finding host_copied of `trunkline check`, which says what to do";

impl DhcpManager {
    /// Fails if another machine uses the client's `previous` lease. Call this before sending anything from the client's
    /// MAC address, which would make the switches send that machine's traffic to this host.
    ///
    /// A lease that this daemon has obtained was probed then, so an ordinary restart does not wait for this probe.
    pub(super) fn reject_inherited_twin(
        &self,
        acquisition: &Acquisition<'_>,
        previous: Option<&Lease>,
    ) -> Result<(), Error> {
        let inherited = previous.filter(|lease| lease.since < self.started).map(|lease| lease.address.addr().into());
        let Some(address) = self.probe.duplicate_address(acquisition.client.mac).or(inherited) else { return Ok(()) };
        self.reject_twin(acquisition, address)?;

        // The original does not answer while it reboots, or while its container is stopped.
        if !acquisition.has_chosen_mac && self.probe.is_copy(acquisition.cx) {
            let message = format!(
                "network {}: address {address} belongs to the host of which this one is probably a copy; hint: \
                 {CHECK_HINT}",
                acquisition.network.name
            );
            return Err(Error::Conflict(ErrorCode::MacInUse, message));
        }
        Ok(())
    }

    /// Returns whether a running endpoint must give up its lease, because this host is a copy and the original has the
    /// address. That happens if the copy has started the container while its cable was unplugged.
    ///
    /// Only a host whose link has just come up gives way. An original that has moved to new hardware therefore keeps
    /// its addresses when a copy appears.
    pub(super) fn give_way_to_twin(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        held: &HeldLease,
    ) -> bool {
        let is_newcomer = held.is_unconfirmed() || held.doubted_since.is_some();
        if !is_newcomer
            || !self.probe.is_on_other_hardware(cx)
            || !conflicts::has_host_specific_mac(cx, network, endpoint)
        {
            return false;
        }

        let address = IpAddr::from(held.lease.address.addr());
        let mac = held.lease.client.mac;
        if !duplicates::is_used_elsewhere(cx, network, address, mac) {
            return false;
        }

        let container = endpoint.display_name();
        self.probe.record_duplicate(cx, DuplicateMac { network: network.id.clone(), container, address, mac });
        self.giving_way.lock().insert(endpoint.id.clone());
        true
    }

    /// Returns the endpoints that [`Self::give_way_to_twin`] has selected since the last call, for detaching them.
    pub(crate) fn take_endpoints_giving_way(&self) -> BTreeSet<EndpointId> {
        std::mem::take(&mut self.giving_way.lock())
    }

    /// Fails if another machine answers for `address` with the client's MAC address.
    pub(super) fn reject_twin(&self, acquisition: &Acquisition<'_>, address: IpAddr) -> Result<(), Error> {
        let Acquisition { cx, network, client, name, .. } = *acquisition;
        let mac = client.mac;
        if !duplicates::is_used_elsewhere(cx, network, address, mac) {
            return Ok(());
        }

        let problem = format!("network {}: another machine already uses MAC address {mac} at {address}", network.name);
        let message = if acquisition.has_chosen_mac {
            format!(
                "{problem}; hint: if one host is a copy of the other, stop the container on the copy; otherwise give \
                 one of the two another address"
            )
        } else {
            let container = name.to_owned();
            self.probe.record_duplicate(cx, DuplicateMac { network: network.id.clone(), container, address, mac });
            format!("{problem}, so one of the two hosts is probably a copy of the other; hint: {CHECK_HINT}")
        };
        Err(Error::Conflict(ErrorCode::MacInUse, message))
    }

    /// Returns whether `lease`, which no local endpoint uses, may be in use on another host with this host's records.
    ///
    /// Once such a host is known, that goes for all leases, because its stopped containers do not answer.
    pub(super) fn may_belong_to_twin(&self, cx: &Context, network: &Network, lease: &Lease) -> bool {
        self.probe.has_duplicates()
            || duplicates::is_used_elsewhere(cx, network, lease.address.addr().into(), lease.client.mac)
    }
}
