//! Checks for the binaries and kernel features that the demos require.

use testkit::{Error, Host, Switch};

/// The binaries that the LAN demo requires, and their Debian packages.
const PROGRAMS: &[(&str, &str)] =
    &[("ip", "iproute2"), ("ping", "iputils-ping"), ("nmap", "nmap"), ("fping", "fping"), ("traceroute", "traceroute")];

/// The interface types that this kernel can create.
#[expect(clippy::struct_excessive_bools, reason = "independent features")]
pub(super) struct KernelSupport {
    has_dummy: bool,
    has_macvlan: bool,
    has_ipvlan: bool,
    pub(super) has_vlans: bool,
    pub(super) has_wireguard: bool,
}

impl KernelSupport {
    /// Creates an interface of each type, because a driver can be built in or loaded on demand.
    pub(super) fn probe() -> Result<Self, Error> {
        let host = Host::new("scratch")?;
        host.wire("eth0", &host, "eth1")?;
        Ok(Self {
            has_dummy: can_create(&host, "type dummy")?,
            has_macvlan: can_create(&host, "link eth0 type macvlan mode bridge")?,
            has_ipvlan: can_create(&host, "link eth0 type ipvlan mode l2")?,
            has_vlans: can_create(&host, "link eth0 type vlan id 5")?,
            has_wireguard: can_create(&host, "type wireguard")?,
        })
    }

    /// Names what the README's trunk needs and this kernel lacks, such as "ipvlan and 802.1Q".
    pub(super) fn missing_for_trunk(&self) -> Option<String> {
        let missing = absent(&[(self.has_macvlan, "macvlan"), (self.has_ipvlan, "ipvlan"), (self.has_vlans, "802.1Q")]);
        (!missing.is_empty()).then(|| missing.join(" and "))
    }
}

fn can_create(host: &Host, arguments: &str) -> Result<bool, Error> {
    let is_created = host.output("ip", format!("link add name probe {arguments}").split(' '))?.success();
    if is_created {
        host.delete("probe")?;
    }
    Ok(is_created)
}

/// Returns the names of the features that are not present.
fn absent(features: &[(bool, &'static str)]) -> Vec<&'static str> {
    features.iter().filter(|(is_present, _)| !is_present).map(|(_, name)| *name).collect()
}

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

/// Lists the kernel features that the LAN demo needs and this kernel lacks.
fn modules_missing() -> Result<Vec<&'static str>, Error> {
    let kernel = KernelSupport::probe()?;
    Ok(absent(&[
        (kernel.has_dummy, "dummy interfaces (module dummy)"),
        (kernel.has_macvlan, "macvlan interfaces (module macvlan)"),
        (kernel.has_ipvlan, "ipvlan interfaces (module ipvlan)"),
        (kernel.has_vlans, "802.1Q interfaces (module 8021q)"),
        (Switch::new().is_ok(), "bridges with VLAN filtering (module bridge, CONFIG_BRIDGE_VLAN_FILTERING)"),
    ]))
}
