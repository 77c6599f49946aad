//! API types for the encryption of overlays, and the advice for those that are unencrypted by accident.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Runtime, Settings, option};

/// Returns whether a network's `options` say whether to encrypt it.
pub(crate) fn is_specified(options: &BTreeMap<String, String>) -> bool {
    options.keys().any(|key| option::canonical_key(key) == option::ENCRYPTED.key)
}

/// Returns whether a network is an overlay that could be encrypted and is not, although nobody asked for that.
pub fn is_unencrypted_by_default(settings: &Settings, options: &BTreeMap<String, String>) -> bool {
    settings.driver.has_stored_peers() && !settings.encrypted && !is_specified(options)
}

/// Returns the hint for such an overlay, given its name and its labels.
pub fn recreate_hint(name: &str, labels: &BTreeMap<String, String>) -> String {
    let creator = [Runtime::Docker, Runtime::Podman].into_iter().find(|it| labels.contains_key(&it.network_label()));
    let removal = match creator {
        Some(Runtime::Docker) => {
            format!("`docker network rm {name}` or `docker compose down` on each host that has it")
        }
        Some(_) => format!("`podman network rm {name}` on each host that has it, then `trunkline network rm {name}`"),
        None => format!("`trunkline network rm {name}`"),
    };
    format!(
        "to encrypt it, remove its containers, run {removal}, and create it again in the same way; to keep it as it is \
         without this warning, create it with -o encrypted=false"
    )
}

/// The cluster's encryption settings, and this host's WireGuard tunnel.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EncryptionView {
    /// Whether overlays that are created without the `encrypted` option are encrypted.
    pub default: bool,
    /// The tunnel. Null while this host has no endpoint on an encrypted overlay, and on the public socket.
    pub tunnel: Option<TunnelView>,
}

/// The WireGuard tunnel that carries all of a host's encrypted overlays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TunnelView {
    /// Name of the WireGuard interface.
    pub interface: String,
    /// Path of the transit namespace, which contains the interface.
    pub netns: PathBuf,
    /// Whether wireguard-go provides the interface, instead of the kernel module.
    pub userspace: bool,
    /// This host's IP address inside the tunnel.
    pub address: IpAddr,
    /// IP address and UDP port that this host advertises to its peers.
    pub endpoint: Option<SocketAddr>,
    /// This host's public key in base64, as `wg` prints it.
    pub public_key: String,
    /// Number of hosts that share an encrypted overlay with this host.
    pub peers: usize,
}

/// A change to the cluster's encryption settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EncryptionSettings {
    /// Whether to encrypt the overlays that are created without the `encrypted` option. Existing ones do not change.
    pub default: bool,
}
