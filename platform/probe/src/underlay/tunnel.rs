//! Temporary VXLAN tunnel for the transfer test. It uses a real kernel device because NIC offloads treat that traffic
//! differently from packets built in user space.
//!
//! Each end lives in its own network namespace, isolated from the host's addresses and firewall rules.

use std::any::Any;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use model::Vni;
use plan::TestEnd;

use crate::underlay::protocol::Nonce;

// Link-local addresses (RFC 3927) inside the tunnel.
const CLIENT_ADDRESS: [u8; 4] = [169, 254, 0, 1];
const RESPONDER_ADDRESS: [u8; 4] = [169, 254, 0, 2];

/// TCP port on which the responder listens inside the tunnel.
const PORT: u16 = 4789;

/// First VNI of the test range, far above the VNIs allocated to networks. The nonce supplies the low 20 bits.
const VNI_BASE: u32 = 0xe0_0000;

/// The local end of a temporary VXLAN tunnel.
pub struct Tunnel {
    /// An unbound IPv4 TCP socket in the network namespace that contains the VXLAN device.
    pub socket: OwnedFd,
    /// Guard that tears down the tunnel when dropped.
    pub guard: Box<dyn Any + Send>,
}

/// Callback that creates the local end of a test tunnel, or returns an error message.
pub type OpenTunnel<'a> = &'a dyn Fn(&TestEnd) -> Result<Tunnel, String>;

/// Returns the configuration for the local end of a test tunnel.
pub(crate) fn end(
    nonce: Nonce,
    is_client: bool,
    local: IpAddr,
    remote: IpAddr,
    port: u16,
    path_mtu: u32,
) -> Option<TestEnd> {
    let vni = Vni::try_from(VNI_BASE | u32::try_from(nonce & 0x0f_ffff).ok()?).ok()?;
    let ip = IpAddr::from(if is_client { CLIENT_ADDRESS } else { RESPONDER_ADDRESS });
    let address = format!("{ip}/30").parse().ok()?;
    Some(TestEnd { vni, port, local, remote, path_mtu, address })
}

/// Returns the responder's listen address inside the tunnel.
pub(crate) fn responder_address() -> SocketAddr {
    (RESPONDER_ADDRESS, PORT).into()
}
