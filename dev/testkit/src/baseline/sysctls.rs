//! The sysctls of a test host.
//!
//! A new network namespace copies `conf/all` and `conf/default` of IPv4 from the machine, and optionally those of IPv6
//! (`devconf_inherit_init_net` in Documentation/admin-guide/sysctl/net.rst).

use std::path::Path;
use std::{fs, io};

/// The settings in `ipv4/conf` that are 0. Those that a newer kernel adds keep their value, because 0 may be wrong.
const IPV4_INTERFACE_OFF: &[&str] = &[
    "accept_local",
    "accept_source_route",
    "arp_accept",
    "arp_announce",
    "arp_filter",
    "arp_ignore",
    "arp_notify",
    "bc_forwarding",
    "bootp_relay",
    "disable_policy",
    "disable_xfrm",
    "drop_gratuitous_arp",
    "drop_unicast_in_l2_multicast",
    "force_igmp_version",
    "forwarding",
    "ignore_routes_with_linkdown",
    "log_martians",
    "medium_id",
    "promote_secondaries",
    "proxy_arp",
    "proxy_arp_pvlan",
    "route_localnet",
    "src_valid_mark",
    "tag",
];

/// The settings in `ipv4/conf` that are not 0. Older kernels lack some of them.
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
        let ipv4 = net.join("ipv4/conf").join(scope);
        for name in IPV4_INTERFACE_OFF {
            set(&ipv4.join(name), "0")?;
        }
        for (name, value) in IPV4_INTERFACE {
            if ipv4.join(name).exists() {
                set(&ipv4.join(name), value)?;
            }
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
