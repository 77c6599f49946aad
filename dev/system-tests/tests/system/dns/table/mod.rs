//! Records which upstream server answers a container under each runtime, next to the runtime's own driver.
//!
//! `table.txt` has the expected rows. A test that fails prints the rows that it has observed, in the same format.

mod site;

use site::{Answer, CHOSEN, HOSTS, HostKind, Site};

use crate::fixtures::testbed::{Driver, Runtime, Settings};

const TABLE: &str = include_str!("table.txt");
const REFERENCE: &str = include_str!("../../../../../../docs/guides/dns.md");

/// The name and the server of each choice for `--dns`.
const FLAGS: [(&str, Option<&str>); 3] = [("none", None), ("chosen", Some(CHOSEN)), ("host's", Some(HOSTS))];

/// A runtime, and whether its containers are also on one of its own bridges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    Docker,
    Podman,
    PodmanWithBridge,
    Cni,
}

#[derive(Debug, Clone, Copy)]
enum Network {
    /// Compared with the runtime's macvlan driver. Docker's has no DHCP client, and gets a static subnet.
    Dhcp,
    /// Compared with the runtime's bridge driver.
    Overlay,
}

impl Client {
    fn runtime(self) -> Runtime {
        match self {
            Self::Docker => Runtime::Docker,
            Self::Podman | Self::PodmanWithBridge => Runtime::Podman,
            Self::Cni => Runtime::Cni,
        }
    }

    fn settings(self, server: Option<&str>) -> Settings {
        let mut settings = Settings::new();
        if self == Self::PodmanWithBridge {
            settings.push("--network=net --network=back".into());
        }
        match server {
            Some(server) if self == Self::Cni => {
                settings.push(format!(r#"{{"dns": {{"nameservers": ["{server}"]}}}}"#))
            }
            Some(server) => settings.push(format!("--dns={server}")),
            None => {}
        }
        settings
    }
}

impl Network {
    fn trunklines(self, site: &Site<'_>) -> (Driver, Settings) {
        let (driver, flags) = match self {
            Self::Dhcp => ("macvlan", "--opt=parent=eth0 --opt=dhcp=true --opt=dns=true"),
            Self::Overlay => ("overlay", "--subnet=10.9.0.0/24"),
        };
        (Driver::Trunkline(driver), site.runtime.network_settings("net", flags))
    }

    fn runtimes_own(self, client: Client) -> (Driver, Settings) {
        let settings = match (self, client) {
            (Self::Dhcp, Client::Docker) => {
                "--opt=parent=eth0 --subnet=192.168.1.0/24 --gateway=192.168.1.1 --ip-range=192.168.1.32/27"
            }
            (Self::Dhcp, Client::Cni) => r#"{"master": "eth0", "ipam": {"type": "dhcp"}}"#,
            (Self::Dhcp, _) => "--opt=parent=eth0 --ipam-driver=dhcp",
            (Self::Overlay, Client::Cni) => {
                r#"{"type": "bridge", "isDefaultGateway": true, "ipMasq": true,
                    "ipam": {"type": "host-local", "subnet": "10.8.0.0/24"}}"#
            }
            (Self::Overlay, _) => "--driver=bridge --subnet=10.8.0.0/24",
        };
        (Driver::Reference, vec![settings.to_owned()])
    }
}

/// Starts a container for each of the [`FLAGS`] on a new network, and returns their answers.
fn observe(site: &Site<'_>, client: Client, (driver, settings): (Driver, Settings)) -> Vec<Answer> {
    site.runtime.create_network("net", driver, &settings).unwrap();
    if client == Client::PodmanWithBridge {
        site.runtime.create_network("back", Driver::Reference, &["--driver=bridge".into()]).unwrap();
    }

    // Podman lists the servers of its macvlan network and of its bridge in random order, and their answers differ.
    let is_random = client == Client::PodmanWithBridge && settings.concat().contains("--ipam-driver=dhcp");
    let mut answers = Vec::from_iter(FLAGS.map(|(_, server)| site.ask("net", &client.settings(server), is_random)));
    if is_random {
        answers[0].first = "random";
    }
    site.reset();
    answers
}

/// Returns the words with which the DNS reference explains why a row may differ from the runtime's own driver.
fn documented_difference(host: HostKind, client: Client, network: Network, has_flag: bool) -> Option<&'static str> {
    match (client, network, has_flag) {
        (.., false) if host == HostKind::Filtered => Some("If you have configured default servers"),
        (Client::Podman, ..) | (_, Network::Overlay, _) | (Client::Docker | Client::Cni, _, true) => None,
        (_, Network::Dhcp, false) => Some("where the runtime's own driver ignores the lease"),
        (Client::PodmanWithBridge, Network::Dhcp, true) => Some("inside the container, even on a Podman bridge"),
    }
}

/// Compares the rows of one host and one client with the table.
fn verify(host: HostKind, client: Client) {
    let prefix = format!("{:9} | {:16} |", format!("{host:?}"), format!("{client:?}"));
    let mut rows = Vec::new();
    let mut undocumented = Vec::new();
    Site::run(host, client.runtime(), |site| {
        for network in [Network::Dhcp, Network::Overlay] {
            let ours = observe(site, client, network.trunklines(site));
            let theirs = observe(site, client, network.runtimes_own(client));
            for (((flag, server), ours), theirs) in FLAGS.iter().zip(ours).zip(theirs) {
                let row = format!("{prefix} {:7} | {flag:6} | {ours} | {theirs}", format!("{network:?}"));
                let reason = documented_difference(host, client, network, server.is_some());
                if ours != theirs && !reason.is_some_and(|words| REFERENCE.contains(words)) {
                    undocumented.push(row.clone());
                }
                rows.push(row.trim_end().to_owned());
            }
        }
    });

    let expected = Vec::from_iter(TABLE.lines().filter(|line| line.starts_with(&prefix)));
    assert!(rows == expected, "expected:\n{}\nobserved:\n{}", expected.join("\n"), rows.join("\n"));
    assert!(undocumented.is_empty(), "the reference does not explain:\n{}", undocumented.join("\n"));
}

macro_rules! tests {
    ($($name:ident: $host:ident, $client:ident;)+) => {
        $(#[test]
        fn $name() {
            verify(HostKind::$host, Client::$client);
        })+
    };
}

tests! {
    podman_on_a_plain_host: Plain, Podman;
    cni_on_a_plain_host: Plain, Cni;
}

mod extended {
    use super::{Client, HostKind, verify};

    tests! {
        docker_on_a_plain_host: Plain, Docker;
        podman_with_a_bridge_on_a_plain_host: Plain, PodmanWithBridge;
        docker_behind_a_stub: Stub, Docker;
        podman_behind_a_stub: Stub, Podman;
        podman_with_a_bridge_behind_a_stub: Stub, PodmanWithBridge;
        cni_behind_a_stub: Stub, Cni;
        docker_without_an_address: NoAddress, Docker;
        podman_without_an_address: NoAddress, Podman;
        podman_with_a_bridge_without_an_address: NoAddress, PodmanWithBridge;
        cni_without_an_address: NoAddress, Cni;
        docker_with_a_filter: Filtered, Docker;
        podman_with_a_filter: Filtered, Podman;
        podman_with_a_bridge_and_a_filter: Filtered, PodmanWithBridge;
        cni_with_a_filter: Filtered, Cni;
    }
}
