//! Encrypts overlays with WireGuard. See `design/overlays.md`.
//!
//! While a host has endpoints on encrypted overlays, it has one tunnel for all of them ([`plan::wireguard`]). It
//! publishes its public key in the store, and adds as peers the hosts that have endpoints on the same overlays.

mod default;
pub(crate) mod encrypted_underlay;
pub(crate) mod handle;
mod hooks;
mod kernel_peers;
mod key;
mod peer_hosts;
mod publish;
pub(crate) mod record;
mod rotation;
mod silence;
mod tunnel;
mod tunnel_check;

use std::time::Instant;

use parking_lot::Mutex;

use crate::managers::wireguard::key::HostKey;
use crate::managers::wireguard::peer_hosts::Members;

/// Owns this host's WireGuard interface, its private key and its record in the store.
#[derive(Default)]
pub(crate) struct WireguardManager {
    /// Held while the tunnel or the key changes, including store writes. Taken before `members`.
    tunnel: Mutex<TunnelState>,
    /// Held while peers are computed and configured, but never during a store call. Taken before the registry lock.
    members: Mutex<Members>,
    default: Mutex<CachedDefault>,
}

#[derive(Default)]
struct TunnelState {
    /// The key that the interface uses, or `None` if there is no tunnel.
    key: Option<HostKey>,
    /// Whether the tunnel is known to be complete, so that an attach need not inspect it.
    is_ready: bool,
    /// When this host last rewrote a record that was lost or overwritten.
    republished: Option<Instant>,
}

/// The cluster's default as this host last saw it.
#[derive(Default, Clone, Copy)]
struct CachedDefault {
    /// `None` until this host has seen the record.
    encrypted: Option<bool>,
    /// Whether the record has disappeared from the store, which no command does.
    is_lost: bool,
}
