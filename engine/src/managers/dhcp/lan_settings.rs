//! Remembers the gateway and DNS settings of each DHCP network's LAN, in `lan-settings/<nid>/`.
//!
//! An endpoint with a static address has no lease, so it uses the settings that the server gave to others. They are
//! saved because such an endpoint must also start while the server is down.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use model::{Lease, NetworkId};
use serde::{Deserialize, Serialize};
use store::Txn;

use crate::context::Context;
use crate::managers::dhcp::lease_keys::LAN_SETTINGS;
use crate::managers::dhcp::{DhcpManager, lease_keys, subnet};
use crate::schema::access;
use crate::{Error, schema};

/// The part of a lease that applies to every device on the LAN.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LanSettings {
    pub(super) server: Ipv4Addr,
    pub(super) subnet: Ipv4Net,
    /// The default gateway, if it is in `subnet`.
    pub(super) gateway: Option<Ipv4Addr>,
    pub(super) dns: Vec<Ipv4Addr>,
    pub(super) search: Vec<String>,
}

impl From<&Lease> for LanSettings {
    fn from(lease: &Lease) -> Self {
        let subnet = subnet::lan_prefix(lease.address, lease.default_gateway());
        Self {
            server: lease.server,
            subnet,
            gateway: lease.default_gateway().filter(|gateway| subnet.contains(gateway)),
            dns: lease.dns.clone(),
            search: lease.search.clone(),
        }
    }
}

impl DhcpManager {
    /// Returns the settings of the network's LAN, if they are known and apply to `address`.
    pub(super) fn settings_for(&self, network: &NetworkId, address: Ipv4Addr) -> Option<LanSettings> {
        let settings = self.lan_settings.lock().get(network)?.clone()?;
        settings.subnet.contains(&address).then_some(settings)
    }

    /// Records the settings in a lease that an endpoint uses, if they are the first from its server and subnet.
    ///
    /// A server can give one client its own gateway or DNS servers, so a later lease that differs does not prove that
    /// the LAN has changed. It only makes the next server check ask for an offer, whose settings are then recorded.
    pub(super) fn remember_lease_settings(&self, cx: &Context, network: &NetworkId, lease: &Lease) {
        let settings = LanSettings::from(lease);
        let known = self.lan_settings.lock().get(network).cloned().flatten();
        match known {
            Some(known) if known == settings => {}
            Some(known) if (known.server, known.subnet) == (settings.server, settings.subnet) => {
                self.doubted_settings.lock().insert(network.clone());
            }
            _ => self.save_settings(cx, network, settings),
        }
    }

    /// Replaces the network's settings. A failure to save them is only logged.
    fn save_settings(&self, cx: &Context, network: &NetworkId, settings: LanSettings) {
        let value = schema::json(&settings);
        self.lan_settings.lock().insert(network.clone(), Some(settings));

        let key = lease_keys::lan_settings_key(network);
        if cx.local.get(&key).is_ok_and(|saved| saved.is_some_and(|entry| entry.value == value)) {
            return;
        }
        if let Err(error) = cx.local.commit(Txn::new().put(key, value)) {
            tracing::warn!(%error, "failed to save the LAN's gateway and DNS servers");
        }
    }

    /// Records the settings in an offer, unless they are known from another server. Any device can make offers.
    pub(crate) fn remember_offer(&self, cx: &Context, network: &NetworkId, offer: &Lease) {
        let known = self.lan_settings.lock().get(network).cloned().flatten();
        if known.is_none_or(|known| known.server == offer.server) {
            self.save_settings(cx, network, offer.into());
        }
    }

    /// Loads the saved settings at startup, and skips invalid ones.
    pub(super) fn load_settings(&self, cx: &Context) -> Result<(), Error> {
        let (entries, _) = cx.local.list(LAN_SETTINGS).map_err(Error::store("list", LAN_SETTINGS))?;
        for entry in entries {
            if let Some(network) = entry.key.split('/').nth(1).and_then(|id| id.parse().ok())
                && let Ok(settings) = schema::read(&entry.key, &entry.value)
            {
                self.lan_settings.lock().insert(network, Some(settings));
            }
        }
        Ok(())
    }

    /// Deletes the settings of the networks for which `is_removed` returns `true`.
    pub(super) fn forget_settings(&self, cx: &Context, is_removed: impl Fn(&NetworkId) -> bool) -> Result<(), Error> {
        let networks: Vec<NetworkId> = self.lan_settings.lock().keys().cloned().collect();
        for network in networks.iter().filter(|network| is_removed(network)) {
            let txn = Txn::new().delete(lease_keys::lan_settings_key(network));
            access::commit_to(&*cx.local, "delete the LAN settings of network", network.short(), txn)?;
            self.lan_settings.lock().remove(network);
            self.doubted_settings.lock().remove(network);
        }
        Ok(())
    }
}
