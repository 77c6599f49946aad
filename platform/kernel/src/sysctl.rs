//! Reads and writes per-link sysctls. The kernel resolves /proc/sys/net in the calling thread's network namespace
//! (fs/proc/proc_sysctl.c).

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;

use model::{Ipv6Sysctl, Ipv6Sysctls};
use plan::{Sysctl, SysctlFamily};

use crate::Error;

/// Writes a sysctl of the link `name`. IPv6 settings are skipped if the link has no IPv6. `op` describes the operation
/// in errors.
pub(crate) fn set(sysctl: &Sysctl, name: &str, op: impl Fn() -> String) -> Result<(), Error> {
    // Prevent path traversal through the key. The kernel already forbids `/` in link names.
    if sysctl.key.contains('/') || sysctl.key.starts_with('.') {
        return Err(Error::refused(op(), libc::EINVAL));
    }

    let link = PathBuf::from(format!("/proc/sys/net/{}/{}/{name}", sysctl.family, sysctl.table()));
    match fs::OpenOptions::new().write(true).open(link.join(&sysctl.key)) {
        Ok(mut file) => file.write_all(sysctl.value.as_bytes()).map_err(|error| Error::io(op(), &error)),
        // The link has no IPv6 because it was disabled at boot or the MTU is below 1280 (RFC 8200 section 5;
        // addrconf.c, `ipv6_add_dev`).
        Err(error)
            if error.kind() == io::ErrorKind::NotFound && sysctl.family == SysctlFamily::Ipv6 && !link.exists() =>
        {
            Ok(())
        }
        // A kernel without CONFIG_IPV6_ROUTE_INFO ignores advertised routes.
        Err(error) if error.kind() == io::ErrorKind::NotFound && sysctl.key.starts_with("accept_ra_rt_info") => Ok(()),
        // Before Linux 5.12, the metric of an advertised default route is fixed.
        Err(error) if error.kind() == io::ErrorKind::NotFound && sysctl.key == "ra_defrtr_metric" => Ok(()),
        Err(error) => Err(Error::io(op(), &error)),
    }
}

/// Reads those IPv6 sysctls of the link `name` that exist.
pub(crate) fn read_ipv6(name: &str) -> Result<Ipv6Sysctls, Error> {
    let mut sysctls = Ipv6Sysctls::new();
    for sysctl in Ipv6Sysctl::ALL {
        let path = format!("/proc/sys/net/ipv6/conf/{name}/{}", sysctl.key());
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            text => text.map_err(|error| Error::io(format!("read {path}"), &error))?,
        };
        if let Ok(value) = text.trim().parse() {
            sysctls.insert(sysctl, value);
        }
    }
    Ok(sysctls)
}
