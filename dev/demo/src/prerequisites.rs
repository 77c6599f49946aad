//! Checks for the binaries and kernel features that the demos require.

use testkit::{Error, Host, Switch};

/// The binaries that the LAN demo requires, and their Debian packages.
const PROGRAMS: &[(&str, &str)] =
    &[("ip", "iproute2"), ("ping", "iputils-ping"), ("nmap", "nmap"), ("fping", "fping"), ("traceroute", "traceroute")];

/// The interface types to probe, as display name, kernel module and `ip link add` arguments.
const LINKS: &[(&str, &str, &[&str])] = &[
    ("macvlan", "macvlan", &["macvlan", "mode", "bridge"]),
    ("ipvlan", "ipvlan", &["ipvlan", "mode", "l2"]),
    ("802.1Q", "8021q", &["vlan", "id", "5"]),
];

/// Returns error messages for the LAN demo's missing prerequisites.
pub(super) fn missing() -> Result<Vec<String>, Error> {
    if let Some(line) = programs_missing(PROGRAMS) {
        return Ok(vec![line]);
    }
    let modules = modules_missing()?;
    if modules.is_empty() {
        return Ok(Vec::new());
    }
    Ok(vec![format!(
        "the kernel does not support {}; hint: use `cargo xtask demo lan` to run the demo in a virtual machine",
        modules.join(", ")
    )])
}

/// Returns an error message that lists the missing binaries, or `None` if all are installed.
pub(super) fn programs_missing(needed: &[(&str, &str)]) -> Option<String> {
    let missing: Vec<_> = needed.iter().filter(|(program, _)| !installed(program)).collect();
    let names: Vec<_> = missing.iter().map(|(program, _)| *program).collect();
    let packages: std::collections::BTreeSet<_> = missing.iter().map(|(_, package)| *package).collect();
    let packages: Vec<_> = packages.into_iter().collect();
    let names = names.join(", ");
    let packages = packages.join(" ");
    (!missing.is_empty())
        .then(|| format!("required programs not found: {names}; hint: run `apt-get install {packages}`"))
}

fn installed(program: &str) -> bool {
    std::env::split_paths(testkit::PATH).any(|directory| directory.join(program).is_file())
}

/// Lists unsupported interface types. Probes by creating them, because drivers can be built in or loaded on demand.
fn modules_missing() -> Result<Vec<String>, Error> {
    let host = Host::new("scratch")?;
    let mut missing = Vec::new();
    if host.add_dummy("dm0").is_err() {
        missing.push("dummy interfaces (module dummy)".to_owned());
        // Fall back to a veth parent for the remaining probes.
        host.wire("dm0", &host, "dm1")?;
    }
    for (label, module, kind) in LINKS {
        let arguments = ["link", "add", "link", "dm0", "name", "probe", "type"].iter().chain(*kind);
        if host.output("ip", arguments)?.success() {
            host.delete("probe")?;
        } else {
            missing.push(format!("{label} interfaces (module {module})"));
        }
    }
    if Switch::new().is_err() {
        missing.push("bridges with VLAN filtering (module bridge, CONFIG_BRIDGE_VLAN_FILTERING)".to_owned());
    }
    Ok(missing)
}
