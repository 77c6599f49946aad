//! The feature matrix: each feature is one scenario, which runs under Docker, Podman, CNI, `trunkline run` and
//! rootless Podman.
//!
//! No cell is skipped. Where a runtime lacks a feature, the scenario must fail in the way that [`FEATURES`] states. The
//! guide's support table is checked against the same list. Set `TRUNKLINE_FEATURE` to part of a feature's name to run
//! only that scenario.

mod addresses;
mod bandwidth;
mod early_advertisements;
mod gateway;
mod interface;
mod internet;
mod names;
mod options;
mod overlay;
mod overlay_policy;
mod parent;
mod ports;
mod router_addresses;
mod routing;
mod scene;
mod sysctls;
mod traffic;

use Support::{Impossible, Rejected, Yes};
use scene::{Failure, Outcome, Scene};

use crate::fixtures::guide;
use crate::fixtures::testbed::Runtime::{self, Cni, Docker, Podman, Rootless, Run};
use crate::fixtures::testbed::Testbed;

/// The expected outcome of a scenario under one runtime.
#[derive(Debug, Clone, Copy)]
enum Support {
    Yes,
    /// The request fails with an error that contains this text.
    Rejected(&'static str),
    /// The runtime's plugin API cannot provide the feature, so the scenario's check with this text fails.
    Impossible(&'static str),
}

struct Feature {
    /// The name in the guide's table or list.
    name: &'static str,
    scenario: fn(&Scene<'_>) -> Outcome,
    /// The network options whose effect the scenario checks.
    options: &'static [&'static str],
    /// The runtimes that lack the feature.
    exceptions: &'static [(Runtime, Support)],
}

const fn feature(name: &'static str, scenario: fn(&Scene<'_>) -> Outcome) -> Feature {
    Feature { name, scenario, options: &[], exceptions: &[] }
}

const RUNTIMES: [Runtime; 5] = [Docker, Podman, Cni, Run, Rootless];

const PODMAN_ONLY: Support = Rejected("applies only to");

const FEATURES: &[Feature] = &[
    feature("Static IP address", addresses::static_ip).options(&["parent"]),
    feature("Static MAC address", addresses::static_mac).except(&[(Rootless, Rejected("cannot choose a MAC address"))]),
    feature("Derived or random MAC address", addresses::generated_mac).options(&["mac"]),
    feature("IP range", addresses::range),
    feature("Several ranges in a subnet", addresses::several_ranges)
        .except(&[(Docker, Rejected("corresponding subnet")), (Podman, Rejected("more ranges than subnets"))]),
    feature("Several addresses on an interface", addresses::several_addresses)
        .except(&[(Docker, Impossible("addresses are")), (Rootless, Rejected("several addresses"))]),
    feature("Reserved addresses", addresses::reserved).except(&[(Podman, Rejected("--aux-address"))]),
    feature("Address conflict detection", addresses::conflict_detection).options(&["probe"]),
    feature("Floating IPs", addresses::floating)
        .options(&["floating_ips"])
        .except(&[(Rootless, Rejected("floating IPs"))]),
    feature("Same addresses after a restart", addresses::survive_restart),
    feature("Same addresses after recreation", addresses::survive_recreation),
    feature("DHCP", addresses::dhcp).options(&["dhcp"]),
    feature("Static address on a DHCP network", addresses::dhcp_static_ip)
        .except(&[(Rootless, Rejected("cannot have a static address"))]),
    feature("DHCP vendor class", addresses::dhcp_vendor_class)
        .options(&["vendor_class"])
        .except(&[(Rootless, Rejected("cannot choose a DHCP vendor class"))]),
    feature("Trusted DHCP servers and timeout", addresses::dhcp_servers).options(&["dhcp_servers", "dhcp_timeout"]),
    feature("Routes from the DHCP lease", routing::lease_routes).options(&["dhcp_routes"]),
    feature("Hostname in the DHCP lease", names::dhcp_hostname),
    feature("DNS servers from the DHCP lease", names::lease_dns),
    feature("Container names in DNS", names::container_names).options(&["dns"]),
    feature("Names in .local", names::local_names).options(&["mdns"]),
    feature("MTU", interface::mtu).options(&["mtu"]),
    feature("Bandwidth limits", bandwidth::limits).options(&["ingress_rate", "egress_rate"]),
    feature("macvlan modes", interface::macvlan_mode).options(&["macvlan_mode"]),
    feature("Broadcast queue", interface::broadcast_queue).options(&["bcqueuelen", "bclim"]),
    feature("Address announcements", interface::announcements).options(&["advertise_addr_nmsgs", "advertise_addr_ms"]),
    feature("IPv6", routing::ipv6),
    feature("IPv6 router advertisements", interface::router_advertisements).options(&["accept_ra"]),
    feature("A container's own IPv6 sysctls", sysctls::disabled_ipv6),
    feature("IPv6 duplicate address detection", interface::duplicate_address_detection)
        .options(&["dad"])
        .except(&[(Docker, Rejected("omit -o dad"))]),
    feature("Gateway outside the subnet", routing::gateway_outside_subnet).options(&["onlink"]),
    feature("Static routes", routing::static_routes)
        .except(&[(Docker, Rejected("--route")), (Run, Rejected("--route"))]),
    feature("Default route metric", routing::metric)
        .options(&["metric"])
        .except(&[(Docker, PODMAN_ONLY), (Run, PODMAN_ONLY)]),
    feature("No default route", routing::no_default_route)
        .options(&["no_default_route"])
        .except(&[(Docker, PODMAN_ONLY), (Run, PODMAN_ONLY)]),
    feature("Internal network", routing::internal),
    feature("Container as the gateway", gateway::via)
        .options(&["via"])
        .except(&[(Rootless, Rejected("it is a gateway"))]),
    feature("mDNS and SSDP with several networks", routing::discovery),
    feature("Connect and disconnect while running", routing::second_network),
    feature("Automatic parent", parent::automatic),
    feature("Interfaces return with a recreated parent", parent::recreated),
    feature("Host access", routing::host_access).options(&["host_access"]),
    feature("Host access with DHCP", routing::dhcp_host_access),
    feature("Host access on an overlay", overlay::host_access),
    feature("Overlay with egress", overlay::egress).options(&["peers"]),
    feature("Overlay without a store", overlay::static_peers).options(&[
        "remote",
        "group",
        "vxlanid_list",
        "vxlan_port",
    ]),
    feature("Encrypted overlay", overlay::encrypted).options(&["encrypted"]),
    feature("Network policy on an overlay", overlay_policy::on_overlay),
    feature("Network policy on macvlan", overlay_policy::on_macvlan),
    feature("Guard on macvlan", overlay_policy::guarded).options(&["guard"]),
    feature("Multicast on an overlay", overlay::multicast).options(&["multicast", "multicast_route"]),
    feature("Routers on an overlay", overlay::routers)
        .options(&["routers"])
        .except(&[(Rootless, Rejected("router addresses"))]),
    feature("Published ports on macvlan", ports::on_macvlan),
    feature("Thousands of published ports", ports::large_range),
    feature("Web port", ports::web_port),
    feature("Loopback ports are closed on the LAN", ports::private).except(&[(Run, Rejected("omit the address"))]),
    feature("No routing between a LAN and other networks", ports::no_routing)
        .except(&[(Cni, Impossible("routes")), (Run, Impossible("routes"))]),
    feature("Published ports on an overlay", overlay::published_ports),
    feature("Traffic statistics", traffic::statistics),
    feature("Join an existing network", options::existing_network),
    feature("Update a network while containers run", options::update),
    feature("Errors for unknown and invalid options", options::rejects_bad_options),
];

impl Feature {
    const fn options(self, options: &'static [&'static str]) -> Self {
        Self { options, ..self }
    }

    const fn except(self, exceptions: &'static [(Runtime, Support)]) -> Self {
        Self { exceptions, ..self }
    }

    fn support(&self, runtime: Runtime) -> Support {
        self.exceptions.iter().find(|(other, _)| *other == runtime).map_or(Yes, |(_, support)| *support)
    }

    /// Runs the scenario and returns a description of the problem if its outcome is not the expected one.
    fn check(&self, bed: &Testbed<'_>) -> Option<String> {
        let scene = Scene::new(bed);
        let outcome = (self.scenario)(&scene).and_then(|()| scene.check());
        bed.reset();
        match (self.support(bed.kind), outcome) {
            (Yes, Ok(())) => {
                let unused = self.options.iter().find(|key| !scene.has_used_option(key));
                unused.map(|key| format!("the scenario does not use option {key}"))
            }
            (Rejected(text), Err(Failure::Rejected(error))) if error.contains(text) => None,
            (Impossible(text), Err(Failure::Ineffective(check))) if check.contains(text) => None,
            (expected, outcome) => Some(format!("expected {expected:?}, got {outcome:?}")),
        }
    }
}

fn run(runtime: Runtime) {
    let filter = std::env::var("TRUNKLINE_FEATURE").unwrap_or_default();
    let selected: Vec<&Feature> = FEATURES.iter().filter(|feature| feature.name.contains(&filter)).collect();
    assert!(!selected.is_empty(), "no feature matches {filter:?}");
    Testbed::run(runtime, |bed| {
        let mut failed = Vec::new();
        for feature in selected {
            let problem = feature.check(bed);
            println!("{}: {}", feature.name, problem.as_deref().unwrap_or("ok"));
            failed.extend(problem.map(|_| feature.name));
        }
        assert!(failed.is_empty(), "failed under {runtime:?}: {failed:?}");
    });
}

#[test]
fn docker_supports_documented_features() {
    run(Docker);
}

#[test]
fn podman_supports_documented_features() {
    run(Podman);
}

#[test]
fn cni_supports_documented_features() {
    run(Cni);
}

#[test]
fn run_supports_documented_features() {
    run(Run);
}

#[test]
fn rootless_supports_documented_features() {
    run(Rootless);
}

/// A cell starts with `Yes`, `Rejected` or `No`, and can continue with a remark after a comma. A feature that has no
/// row must work under every runtime, and be in the list below the table.
#[test]
fn guide_table_matches_matrix() {
    let table = guide::table("Feature");
    assert_eq!(table[0], ["Feature", "Docker", "Podman", "CNI", "trunkline run", "Rootless Podman"]);
    let verdict = |support| match support {
        Yes => "Yes",
        Rejected(_) => "Rejected",
        Impossible(_) => "No",
    };
    let mut expected_rows = Vec::new();
    let mut expected_names = Vec::new();
    for feature in FEATURES {
        if feature.exceptions.is_empty() && !table.iter().any(|row| row[0] == feature.name) {
            expected_names.push(feature.name.to_lowercase());
        } else {
            expected_rows.push((feature.name, RUNTIMES.map(|runtime| verdict(feature.support(runtime))).to_vec()));
        }
    }
    let documented = table[1..]
        .iter()
        .map(|row| (row[0].as_str(), row[1..].iter().map(|cell| cell.split(',').next().unwrap()).collect::<Vec<_>>()));
    assert_eq!(documented.collect::<Vec<_>>(), expected_rows);

    let listed = guide::listed_names("### Features that work under every runtime");
    let mut names: Vec<String> = listed.iter().map(|name| name.to_lowercase()).collect();
    names.sort();
    expected_names.sort();
    assert_eq!(names, expected_names);
}
