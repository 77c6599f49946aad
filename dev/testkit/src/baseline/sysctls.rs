//! The sysctls of a test host.
//!
//! A new network namespace copies `conf/all` and `conf/default` of IPv4 from the machine, and optionally those of IPv6
//! (`devconf_inherit_init_net` in Documentation/admin-guide/sysctl/net.rst).

use std::path::Path;
use std::{fs, io};

/// The settings in `ipv4/conf` that are not 0.
const IPV4_INTERFACE: &[(&str, &str)] = &[
    // The kernel's defaults (net/ipv4/devinet.c).
    ("accept_redirects", "1"),
    ("arp_evict_nocarrier", "1"),
    ("igmpv2_unsolicited_report_interval", "10000"),
    ("igmpv3_unsolicited_report_interval", "1000"),
    ("secure_redirects", "1"),
    ("send_redirects", "1"),
    ("shared_media", "1"),
    // Debian 13 and Ubuntu set this in sysctl.d.
    ("rp_filter", "2"),
];

/// The kernel's defaults for those settings in `ipv6/conf` that distributions and administrators change.
const IPV6_INTERFACE: &[(&str, &str)] = &[
    ("accept_ra", "1"),
    ("accept_redirects", "1"),
    ("autoconf", "1"),
    ("disable_ipv6", "0"),
    ("forwarding", "0"),
    ("use_tempaddr", "0"),
];

/// Sets the sysctls of the calling thread's network namespace, which must be new.
pub(crate) fn apply() -> io::Result<()> {
    let net = Path::new("/proc/sys/net");
    // This comes first, because it also changes `accept_redirects`.
    set(&net.join("ipv4/ip_forward"), "0")?;

    for scope in ["all", "default", "lo"] {
        for entry in fs::read_dir(net.join("ipv4/conf").join(scope))? {
            let entry = entry?;
            // This one is read-only.
            if entry.file_name() == "mc_forwarding" {
                continue;
            }
            let listed = IPV4_INTERFACE.iter().find(|(name, _)| entry.file_name() == *name);
            set(&entry.path(), listed.map_or("0", |(_, value)| value))?;
        }

        // A kernel that booted with `ipv6.disable=1` has no such directory.
        let ipv6 = net.join("ipv6/conf").join(scope);
        if ipv6.exists() {
            for (name, value) in IPV6_INTERFACE {
                set(&ipv6.join(name), value)?;
            }
        }
    }

    // systemd leaves `all` at 0, so that an interface can turn this off.
    set(&net.join("ipv4/conf/default/promote_secondaries"), "1")
}

/// Writes a sysctl only if it differs, because some writes wait for a lock that all namespaces share.
fn set(path: &Path, value: &str) -> io::Result<()> {
    if fs::read_to_string(path)?.trim() == value {
        return Ok(());
    }
    fs::write(path, value)
}
