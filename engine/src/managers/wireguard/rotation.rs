//! Replaces this host's key.
//!
//! The host switches first and then publishes the key. Each peer starts a handshake when it adds the key, so traffic
//! pauses only while the record travels. In the other order, that handshake would fail and be retried after 5 seconds.

use model::ErrorCode;
use plan::wireguard::{Change, KEEPALIVE_SECS};

use crate::Error;
use crate::context::Context;
use crate::managers::wireguard::key::HostKey;
use crate::managers::wireguard::{TunnelState, WireguardManager, record};

fn rejected(reason: &str) -> Error {
    Error::Conflict(ErrorCode::RotationRejected, format!("cannot replace the WireGuard key: {reason}"))
}

impl WireguardManager {
    /// Fails if a peer may be running containers without a daemon that could add a new key.
    pub(super) fn check_peers_can_follow(&self, cx: &Context) -> Result<(), Error> {
        let peers = self.members.lock().peers();
        let registry = cx.registry.lock();
        let names: Vec<&str> = peers
            .iter()
            .filter_map(|id| registry.hosts.get(id))
            .filter(|known| known.missing_since.is_some() && !known.has_failed())
            .map(|known| known.host.name.as_str())
            .collect();
        if names.is_empty() {
            return Ok(());
        }

        Err(rejected(&format!(
            "containers on {} would be cut off, because the daemon there is unreachable; hint: start that daemon, or \
             use --force",
            names.join(", ")
        )))
    }

    /// Switches to a new key and publishes it. Returns to the previous key if that fails.
    pub(super) fn rotate(&self, cx: &Context, state: &mut TunnelState) -> Result<(), Error> {
        let Some(previous) = state.key.clone() else {
            return Err(rejected(
                "this host has no container on an encrypted overlay, and creates a new key for the next",
            ));
        };
        if let Some(reason) = cx.records.outage() {
            let message = format!("cannot replace the WireGuard key: the store is {}: {reason}", reason.state());
            return Err(Error::Conflict(reason.error_code(), message));
        }

        // Traffic would stop while a write waits for a store that has just failed, so try a read first.
        cx.store.get(&record::host_key(&cx.this_host.id)).map_err(cx.records.failed("replace", "the WireGuard key"))?;

        let key = HostKey::generate(cx)?;
        if let Err(error) = self.switch_and_publish(cx, &key) {
            // If this fails too, the next repair installs and publishes `previous`.
            if self.switch_key(cx, &previous).is_err() {
                state.is_ready = false;
            }
            return Err(error);
        }

        tracing::info!(public_key = record::encode_key(key.public.0), "replaced the WireGuard key");
        state.key = Some(key);
        Ok(())
    }

    fn switch_and_publish(&self, cx: &Context, key: &HostKey) -> Result<(), Error> {
        self.switch_key(cx, key)?;
        self.publish(cx, key)
    }

    fn switch_key(&self, cx: &Context, key: &HostKey) -> Result<(), Error> {
        key.save(cx)?;

        let members = self.members.lock();
        let Some(link) = &members.link else { return Ok(()) };
        let device = cx.kernel.wireguard(link).map_err(Error::kernel("set the key of", &link.name))?;

        // Two handshakes that cross both fail. Re-enabling keepalives starts this side's now, when the peer still
        // ignores it, and WireGuard's rate limit then keeps traffic from starting another one while the peer's is on
        // its way.
        let mut changes = vec![Change::SetPrivateKey(key.private.clone())];
        for peer in device.peers.into_keys() {
            for keepalive_secs in [0, KEEPALIVE_SECS] {
                changes.push(Change::PutPeer { key: peer, address: None, endpoint: None, keepalive_secs });
            }
        }
        cx.kernel.configure_wireguard(link, &changes).map_err(Error::kernel("set the key of", &link.name))
    }
}
