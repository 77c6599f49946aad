//! Checks for the binaries and kernel features that the demos require.

use testkit::{Error, Host, Switch};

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
        absent(&[(self.has_macvlan, "macvlan"), (self.has_ipvlan, "ipvlan"), (self.has_vlans, "802.1Q")])
    }
}

fn can_create(host: &Host, arguments: &str) -> Result<bool, Error> {
    let is_created = host.output("ip", format!("link add name probe {arguments}").split(' '))?.success();
    if is_created {
        host.delete("probe")?;
    }
    Ok(is_created)
}

/// Lists the features that are not present, or returns `None` if all are.
fn absent(features: &[(bool, &str)]) -> Option<String> {
    let names: Vec<&str> = features.iter().filter(|(is_present, _)| !is_present).map(|(_, name)| *name).collect();
    let (last, others) = names.split_last()?;
    if others.is_empty() {
        return Some((*last).to_owned());
    }
    Some(format!("{} and {last}", others.join(", ")))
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

/// Names what the LAN demo needs and this kernel lacks.
pub(super) fn missing_for_lan() -> Result<Option<String>, Error> {
    let kernel = KernelSupport::probe()?;
    Ok(absent(&[
        (kernel.has_macvlan, "macvlan"),
        (kernel.has_ipvlan, "ipvlan"),
        (kernel.has_vlans, "802.1Q"),
        (kernel.has_dummy, "dummy interfaces"),
        (Switch::new().is_ok(), "VLAN-aware bridges"),
    ]))
}
