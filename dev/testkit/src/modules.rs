//! Hides what the machine's kernel modules add to every network namespace.
//!
//! These interfaces cannot be deleted, and the sysctl that prevents them applies to the whole machine. So a test that
//! lists or counts interfaces must leave them out, and must not expect any particular interface index.

/// The fallback devices of the tunnel modules, and the file that `bonding` adds to /sys/class/net.
const ADDED_BY_MODULES: [&str; 10] =
    ["bonding_masters", "erspan0", "gre0", "gretap0", "ip6_vti0", "ip6gre0", "ip6tnl0", "ip_vti0", "sit0", "tunl0"];

/// Returns whether an interface with this name exists only because a kernel module is loaded.
pub fn is_added_by_module(name: &str) -> bool {
    ADDED_BY_MODULES.contains(&name)
}

/// Returns those of the interface `names` that would exist with any set of modules.
pub fn own_links<N: AsRef<str>>(names: impl IntoIterator<Item = N>) -> Vec<N> {
    names.into_iter().filter(|name| !is_added_by_module(name.as_ref())).collect()
}
