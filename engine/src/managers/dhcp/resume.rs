//! Starts a returning client with its previous address when no server responds (RFC 2131 sections 3.2 and 3.7).
//!
//! Runtimes start a container only once at boot, which may be long before the router is up.

use std::net::IpAddr;
use std::time::Duration;

use ledger::Holder;
use model::{FindingCode, Lease, Network, Problem};

use crate::addresses::recall;
use crate::context::{Context, system};
use crate::interfaces::host_ip;
use crate::managers::dhcp::last_lease::LastLease;
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::{DhcpManager, last_lease, static_address, subnet};

/// Timeout for an exchange that may fail without harm. Servers can spend three seconds checking an address.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one request to a server that has already been waited for.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns whether the server still reserves the address. A clock that is behind the lease's start cannot tell.
fn is_valid(last: &LastLease) -> bool {
    !last.is_released && last.lease.expires_at().is_none_or(|end| (last.lease.since..end).contains(&system::now()))
}

/// Returns how long a server must have been silent before `last` is resumed.
///
/// Only a probe shows that the address of an invalid lease is free, so the switch port gets time to start forwarding.
pub(super) fn silence_timeout(last: &LastLease, timeout: Duration) -> Duration {
    if is_valid(last) { timeout.min(SHORT_TIMEOUT) } else { timeout }
}

impl DhcpManager {
    /// Resumes a client's previous lease, unless its address is in use or the network's settings exclude it. The
    /// renewal thread confirms it as soon as a server responds.
    pub(super) fn resume_lease(
        &self,
        cx: &Context,
        network: &Network,
        last: LastLease,
        holder: Option<&Holder>,
    ) -> Option<HeldLease> {
        let is_valid = is_valid(&last);
        let mut lease = last.lease;
        let policy = subnet::lease_policy(&network.settings, &network.subnets);
        let is_allowed = policy.allow_other_subnets || network.subnet_of(lease.address.addr().into()).is_some();
        if !is_allowed
            || !policy.allows_server(lease.server)
            || last_lease::is_superseded(cx, &network.id, &lease).ok()?
        {
            return None;
        }

        // A learned subnet is removed while its containers are stopped.
        let network = subnet::ensure_lease_subnet(cx, network, &lease).ok()?;
        if self.find_conflict(cx, &network, &lease, holder).is_some() {
            return None;
        }

        lease.routes.retain(|route| !policy.ignore_routes || route.destination.prefix_len() == 0);
        lease.renew_after = 0;
        if last.is_released {
            let age = u32::try_from(system::now().0.saturating_sub(lease.since.0) / 1000).unwrap_or(u32::MAX);
            lease.seconds = lease.seconds.min(age).max(1);
        }

        let reason = format!("no DHCP server responded, so the container uses its previous address {}", lease.address);
        tracing::warn!(network = %network.name, "{reason}");
        let problem = (!is_valid).then(|| Problem::new(FindingCode::DhcpLeaseExpired, reason));
        Some(HeldLease { problem, next: Some(system::now()), ..HeldLease::new(lease) })
    }

    /// Describes the endpoint or device that already uses the address of `lease`, if there is one.
    ///
    /// If the lease's `holder` is given, the static addresses of other containers also count while these are stopped.
    pub(super) fn find_conflict(
        &self,
        cx: &Context,
        network: &Network,
        lease: &Lease,
        holder: Option<&Holder>,
    ) -> Option<String> {
        let address = IpAddr::from(lease.address.addr());
        if let Some(owner) = holder.and_then(|holder| static_address::stopped_owner(cx, network, address, holder)) {
            return Some(owner);
        }

        // Another host may retain the address for a stopped container whose lease has ended.
        if let Err(error) = recall::recall_addresses(cx, network, &[address]) {
            return Some(error.to_string());
        }

        if cx.registry.lock().addresses.has_claim(network, address) {
            return Some(format!("address {address} is assigned to another container"));
        }

        let parent = network.parent.as_ref()?.as_str();
        if cx.registry.lock().addresses.excluded.local().any(|own| own == (parent, address)) {
            return Some(format!("address {address} is assigned to this host on {parent}"));
        }

        if network.settings.host_access && host_ip::needed_addresses(cx).contains(&address) {
            // The host's traffic for its DNS server or store would go to the container, so always probe first.
            let mut probing = network.clone();
            probing.settings.probe = true;
            let error = self.probe.ensure_addresses_unused(cx, &probing, &[address]).err()?.to_string();
            let (reason, _hint) = model::split_hint(&error);
            return Some(reason.to_owned());
        }
        self.probe.ensure_addresses_unused(cx, network, &[address]).err().map(|error| error.to_string())
    }
}
