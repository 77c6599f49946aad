//! Turns a finding about the LAN into an error whose hint fits this machine.

use api::{Client, call};
use model::FindingCode;
use model::view::Finding;

use super::Args;
use crate::error::Error;

/// Parts of the DMI vendor and model of cloud instances.
const CLOUDS: [&str; 11] = [
    "Amazon EC2",
    "Google Compute Engine",
    "DigitalOcean",
    "Hetzner",
    "Vultr",
    "Linode",
    "Akamai",
    "Scaleway",
    "Alibaba Cloud",
    "Tencent Cloud",
    "OpenStack",
];

/// A part of each hypervisor's DMI vendor and model, and the setting that allows more MAC addresses.
const HYPERVISORS: [(&str, &str); 4] = [
    ("VirtualBox", "in VirtualBox, set the adapter's promiscuous mode to Allow All"),
    ("VMware", "in VMware, allow promiscuous mode and forged transmits on the port group"),
    ("Microsoft Corporation Virtual Machine", "in Hyper-V, enable MAC address spoofing on the network adapter"),
    ("QEMU", "in Proxmox, turn off the MAC filter in the VM's firewall options; in libvirt, use an unfiltered bridge"),
];

/// Returns the error for `finding`, which is about the LAN of the interface `parent`.
pub(super) fn explain(args: &Args, daemon: &mut Client, parent: &str, finding: Finding) -> Error {
    // The veth interface of a system container leads to its host's bridge, whatever machine that runs on.
    let parents = daemon.send(&call::parents()).unwrap_or_default();
    let is_veth = parents.iter().any(|known| known.name == parent && known.kind == "veth");
    let machine = if is_veth { None } else { kernel::machine() };

    let hint = hint(args, &finding, machine.as_deref().unwrap_or_default());
    Error::Fault(Box::new(Finding { hint, ..finding }))
}

fn hint(args: &Args, finding: &Finding, machine: &str) -> Option<String> {
    if let Some(cloud) = CLOUDS.iter().find(|cloud| machine.contains(*cloud)) {
        return Some(format!(
            "this host is a cloud instance ({cloud}), whose network usually accepts only the addresses that the \
             provider assigns; use an overlay network and published ports instead"
        ));
    }

    let command = args.command();
    match finding.code {
        FindingCode::MacAddressFiltered => {
            let hypervisor = HYPERVISORS.iter().find(|(name, _)| machine.contains(name));
            let setting = hypervisor.map_or("allow more MAC addresses on the switch port or hypervisor", |it| it.1);
            Some(format!("{setting}, or run `{command} --driver ipvlan` to share the host's MAC address"))
        }
        FindingCode::DhcpServerUnreachable if args.parent.is_none() => {
            let advice = finding.hint.as_deref().unwrap_or("check the DHCP server");
            Some(format!("{advice}; if the LAN is on another interface, run `{command} --parent INTERFACE`"))
        }
        _ => finding.hint.clone(),
    }
}

#[cfg(test)]
mod tests {
    use model::Subject;

    use super::*;
    use crate::output::TextOrJson;

    fn hint_for(code: FindingCode, machine: &str) -> String {
        let args = Args {
            parent: None,
            driver: None,
            name: "iot".into(),
            dry_run: false,
            format: TextOrJson::Text,
            is_for_expose: false,
        };
        hint(&args, &Finding::new(code, Subject::Network, "lan", "silence; hint: start the server"), machine).unwrap()
    }

    #[test]
    fn hypervisor_is_named_only_for_a_mac_filter() {
        let filtered = hint_for(FindingCode::MacAddressFiltered, "innotek GmbH VirtualBox");
        assert!(filtered.starts_with("in VirtualBox, "), "{filtered}");
        assert!(filtered.contains(" setup --name iot --driver ipvlan`"), "{filtered}");

        let silent = hint_for(FindingCode::DhcpServerUnreachable, "innotek GmbH VirtualBox");
        assert!(silent.starts_with("start the server; "), "{silent}");
    }

    #[test]
    fn cloud_instance_is_pointed_to_overlays_instead_of_ipvlan() {
        for code in [FindingCode::MacAddressFiltered, FindingCode::DhcpServerUnreachable] {
            let hint = hint_for(code, "Amazon EC2 t3.micro");
            assert!(hint.contains("overlay"), "{hint}");
            assert!(!hint.contains("ipvlan"), "{hint}");
        }
    }
}
