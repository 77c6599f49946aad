//! Checks whether the host kernel can run the `vm::` tests or a demo, by creating the interface types that they need.

use std::process::Stdio;

use crate::error::Error;
use crate::{process, sudo};

/// The required modules that minimal kernels often lack. Without their parameters, two of them would add an interface
/// to the real machine.
const MODULES: [&str; 6] = ["ipvlan", "8021q", "dummy numdummies=0", "wireguard", "bonding max_bonds=0", "team"];

/// A script that creates one interface of each type. It runs in a temporary network namespace.
const LINKS: &str = "ip link add d0 type dummy \
    && ip link add link d0 name d0.5 type vlan id 5 \
    && ip link add w0 type wireguard \
    && ip link add b0 type bond \
    && ip link add t0 type team \
    && ip link add s0 type bridge vlan_filtering 1 \
    && ip link add x0 type vxlan id 5 dstport 4789 \
    && ip link add link d0.5 name m0 type macvlan \
    && ip link add link d0 name i0 type ipvlan mode l2";

/// A script that creates the interfaces of the tour's VLAN trunk.
const TRUNK_LINKS: &str = "ip link add v0 type veth \
    && ip link add link v0 name v0.5 type vlan id 5 \
    && ip link add link v0.5 name m0 type macvlan \
    && ip link add link v0 name i0 type ipvlan mode l2";

/// Returns whether this kernel can create each type of interface that the `vm::` tests use on the host.
pub(crate) fn full_kernel() -> Result<bool, Error> {
    can_create(&MODULES, LINKS)
}

/// Returns whether this kernel has macvlan, ipvlan and 802.1Q.
pub(crate) fn trunk() -> Result<bool, Error> {
    can_create(&["ipvlan", "8021q"], TRUNK_LINKS)
}

/// Returns whether this kernel also has the dummy interfaces and the VLAN-aware bridges that the LAN demo needs.
pub(crate) fn lan_demo() -> Result<bool, Error> {
    let script = "ip link add d0 type dummy && ip link add s0 type bridge vlan_filtering 1";
    Ok(trunk()? && can_create(&["dummy numdummies=0"], script)?)
}

fn can_create(modules: &[&str], script: &str) -> Result<bool, Error> {
    let quiet = |command: &mut std::process::Command| {
        process::status(sudo::elevate(command).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))
    };
    // Load the modules in case autoloading is disabled. The probe below detects any failure.
    if process::find("modprobe").is_some() {
        for module in modules {
            quiet(process::command("modprobe").args(module.split(' ')))?;
        }
    }
    Ok(quiet(process::command("unshare").args(["--net", "--", "sh", "-c", script]))?.success())
}
