//! Tests network policy where the runtime or the driver matters: labels, a container's first packet, the rules in
//! macvlan sandboxes, and Docker's own egress interface.

mod bypass;
mod coverage;
mod docker;
mod first_packet;
mod labels;
mod older_connections;

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use crate::fixtures::testbed::{Container, Driver, Rejected, Testbed};

const LAN: &str = "--opt=parent=eth0 --subnet=192.168.1.0/24 --gateway=192.168.1.1";
const OVERLAY: &str = "--subnet=10.9.0.0/24";

/// The only port that [`POLICY`] allows, in either direction.
const ALLOWED: u16 = 7000;
const DENIED: u16 = 7001;

/// How long to wait for the answer to one connection attempt.
const ATTEMPT: Duration = Duration::from_secs(1);

/// Isolates the containers that have the label `app=db`.
const POLICY: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  containerSelector: {matchLabels: {app: db}}
  policyTypes: [Ingress, Egress]
  ingress: [{ports: [{port: 7000}, {protocol: UDP, port: 7000}]}]
  egress: [{ports: [{port: 7000}, {protocol: UDP, port: 7000}]}]
";

fn apply(bed: &Testbed<'_>, policy: &str) {
    try_apply(bed, policy).unwrap();
}

fn try_apply(bed: &Testbed<'_>, policy: &str) -> Result<String, Rejected> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, policy).unwrap();
    bed.trunkline(&format!("policy apply -f {}", file.path().display()))
}

fn create_network(bed: &Testbed<'_>, name: &str, driver: &'static str, flags: &str) {
    bed.runtime.create_network(name, Driver::Trunkline(driver), &bed.runtime.network_settings(name, flags)).unwrap();
}

/// Makes the router count the packets that reach it for the [`DENIED`] port, except for its own broadcasts.
fn count_leaks(bed: &Testbed<'_>) {
    let rule = format!("ip saddr != 192.168.1.1 meta l4proto {{ tcp, udp }} th dport {DENIED} counter");
    let chain = format!("chain received {{ type filter hook ingress device eth0 priority 0; {rule}; }}");
    bed.router.run("nft", [format!("table netdev leaks {{ {chain}; }}")]).unwrap();
}

/// Returns the counter of [`count_leaks`].
fn leaks(bed: &Testbed<'_>) -> u64 {
    let listed = bed.router.run("nft", ["list table netdev leaks"]).unwrap().stdout;
    listed.split_whitespace().skip_while(|word| *word != "packets").nth(1).unwrap().parse().unwrap()
}

/// Returns a counter of the container's IP stack, such as `NoPorts` of `Udp`.
fn snmp(container: &Container, protocol: &str, name: &str) -> u64 {
    let text = container.netns.enter(|| std::fs::read_to_string("/proc/thread-self/net/snmp")).unwrap().unwrap();
    let mut lines = text.lines().filter(|line| line.starts_with(&format!("{protocol}:"))).map(str::split_whitespace);
    let names = lines.next().unwrap();
    let values = lines.next().unwrap();
    names.zip(values).find(|(key, _)| *key == name).unwrap().1.parse().unwrap()
}

/// Returns whether a TCP connection attempt from the calling thread's namespace is answered, even if with a reset.
fn is_answered(address: impl ToString, port: u16) -> bool {
    let address: IpAddr = address.to_string().parse().unwrap();
    let result = TcpStream::connect_timeout(&SocketAddr::new(address, port), ATTEMPT);
    result.map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionRefused, |_| true)
}

fn reaches(container: &Container, address: impl ToString + Send, port: u16) -> bool {
    container.netns.enter(|| is_answered(address, port)).unwrap()
}

/// Runs a command in the container's namespace with all capabilities, and returns its output.
fn run_in(container: &Container, line: &str) -> String {
    let output = container.netns.enter(|| testkit::command("sh").args(["-ec", line]).output());
    let output = output.unwrap().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the findings of `trunkline check` in JSON.
fn findings(bed: &Testbed<'_>) -> String {
    bed.daemon.cli(["check", "--format", "json"]).unwrap().stdout
}
