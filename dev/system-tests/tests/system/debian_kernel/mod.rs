//! Tests that depend on a weakness or an optional feature of the kernel.
//!
//! Another kernel may lack those while Trunkline works, so `cargo xtask test` always runs these tests in a virtual
//! machine with one of Debian's kernels.

mod attacks;

#[test]
fn catch_all_element_is_removed() {
    crate::nftables::assert_catch_all_element_is_removed();
}
