//! Checks whether the host kernel can run the `vm::` tests, by creating the interface types that they need.

use std::process::Stdio;

use crate::error::Error;
use crate::{process, sudo};

/// The required modules that minimal kernels often lack.
const MODULES: [&str; 4] = ["ipvlan", "8021q", "dummy", "wireguard"];

/// A script that creates one interface of each type. It runs in a temporary network namespace.
const LINKS: &str = "ip link add d0 type dummy \
    && ip link add link d0 name d0.5 type vlan id 5 \
    && ip link add w0 type wireguard \
    && ip link add link d0 name i0 type ipvlan mode l2";

/// Returns whether this kernel can create dummy, VLAN, WireGuard and ipvlan interfaces.
pub(crate) fn full_kernel() -> Result<bool, Error> {
    let quiet = |command: &mut std::process::Command| {
        process::status(sudo::elevate(command).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))
    };
    // Load the modules in case autoloading is disabled. The probe below detects any failure.
    if process::find("modprobe").is_some() {
        quiet(process::command("modprobe").arg("-a").args(MODULES))?;
    }
    Ok(quiet(process::command("unshare").args(["--net", "--", "sh", "-c", LINKS]))?.success())
}
