//! Tests that depend on undocumented details or internal figures of the kernel.
//!
//! Another kernel may differ in those while Trunkline works, so `cargo xtask test` always runs these tests in a virtual
//! machine with one of Debian's kernels.

mod fake;
mod fake_vlans;
mod rtnl;
mod verifier;
