//! Tests that need ipvlan, 802.1Q or dummy interfaces. `cargo xtask test` runs them in virtual machines with
//! Debian kernels unless the host kernel supports all three.

mod overlay;
mod rtnl;
