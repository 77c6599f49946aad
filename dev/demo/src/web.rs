//! A live cluster for `trunkline web`, which runs until it is interrupted.

use testkit::{DhcpServer, DnsServer, Error, Host, Switch, TestDaemon, WebServer, until};

use crate::player::print_line;
use crate::prerequisites;
use crate::signals::StopSignal;

const PROGRAMS: &[(&str, &str)] = &[
    ("busybox", "busybox-static"),
    ("dnsmasq", "dnsmasq-base"),
    ("etcd", "etcd-server"),
    ("nft", "nftables"),
    ("wireguard-go", "wireguard-go"),
];

/// The name and the `network create` flags of each network.
const NETWORKS: [(&str, &str); 3] = [
    ("lan", "-o parent=eth0 -o dhcp=true"),
    ("frontend", "-d overlay --subnet 10.10.0.0/24 --aux-address vip=10.10.0.250"),
    ("backend", "-d overlay --subnet 10.20.0.0/26 --internal"),
];

/// A container that serves files over HTTP, and keeps downloading some from other containers.
struct Container {
    name: &'static str,
    host: usize,
    networks: &'static [&'static str],
    port: u16,
    /// The `NAME:PORT` of each server that it downloads from.
    uses: &'static str,
}

const CONTAINERS: [Container; 11] = [
    Container { name: "postgres", host: 2, networks: &["backend"], port: 5432, uses: "" },
    Container { name: "redis", host: 0, networks: &["backend"], port: 6379, uses: "" },
    Container { name: "worker", host: 1, networks: &["backend"], port: 9100, uses: "postgres:5432" },
    Container { name: "api-1", host: 1, networks: &["frontend", "backend"], port: 8080, uses: "postgres:5432" },
    Container { name: "api-2", host: 2, networks: &["frontend", "backend"], port: 8080, uses: "redis:6379" },
    Container { name: "shop-1", host: 0, networks: &["frontend"], port: 3000, uses: "api-1:8080" },
    Container { name: "shop-2", host: 1, networks: &["frontend"], port: 3000, uses: "api-2:8080" },
    Container { name: "nginx", host: 0, networks: &["lan", "frontend"], port: 80, uses: "shop-1:3000 shop-2:3000" },
    Container { name: "minio", host: 2, networks: &["lan"], port: 9000, uses: "" },
    Container { name: "prometheus", host: 1, networks: &["lan"], port: 9090, uses: "nginx:80 minio:9000" },
    Container { name: "grafana", host: 2, networks: &["lan"], port: 3000, uses: "prometheus:9090" },
];

/// Lets only the applications connect to the database.
const POLICY: &str = "\
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: database}
spec:
  containerSelector: {matchNames: [postgres]}
  ingress:
    - from: [{containerSelector: {matchNames: [api-1, api-2, worker]}}]
      ports: [{port: 5432}]
";

/// Creates a front page, and files of eight sizes so that the traffic varies. Each test host has a private /run.
const CREATE_FILES: &str = "mkdir /run/www && echo Hello from the demo > /run/www/index.html && \
                            for n in 0 1 2 3 4 5 6 7; do \
                            head -c $((40000 + n * 25000)) /dev/zero > /run/www/$n; done";

/// The containers whose page is on a port that Trunkline does not take for a web server's, unless a label names it.
const UNUSUAL_WEB_SERVERS: [&str; 2] = ["minio", "prometheus"];

/// Runs the cluster and serves the page on `listen` until SIGINT, SIGTERM or SIGHUP.
pub(super) fn run(listen: &str) -> Result<u8, Box<dyn std::error::Error>> {
    if let Some(message) = prerequisites::programs_missing(PROGRAMS) {
        return Err(message.into());
    }
    print_line("Starting three hosts in private network namespaces. Your own network is not changed.");
    let switch = Switch::plain()?;
    let router = Host::joined("router", &switch, "192.168.1.1/24")?;
    let _dhcp_and_dns = DhcpServer::home_router(&router, &["--dhcp-range=192.168.1.100,192.168.1.199,12h"])?;
    let hosts = (1..=3).map(|n| host(&switch, n)).collect::<Result<Vec<_>, _>>()?;
    // The hosts share this machine's programs, and would otherwise take its Podman for theirs.
    let start = |host| TestDaemon::start_with(host, &["--host-name", Host::name(host), "--podman-socket", "none"]);
    let daemons = hosts.iter().map(start).collect::<Result<Vec<_>, _>>()?;
    let server = WebServer::start_here(&daemons[0], &["--listen", listen])?;
    print_line("Forming the cluster");
    form_cluster(&daemons)?;
    let _dns = daemons.iter().map(|daemon| DnsServer::start(daemon, &[])).collect::<Result<Vec<_>, _>>()?;
    print_line("Starting the containers");
    for container in &CONTAINERS {
        container.start(&daemons[container.host])?;
    }
    let policy = daemons[0].state_dir().with_file_name("policy.yaml");
    std::fs::write(&policy, POLICY)?;
    daemons[0].ok(["policy", "apply", "-f", &policy.to_string_lossy()])?;
    block_worker(&daemons)?;

    let stop = StopSignal::register()?;
    print_line(format!(
        "\nOpen {}\n\nThe page starts with the services on the LAN. Its map shows every host and container.\n\
         Your browser is not on that simulated LAN, so test the services' URLs with Explain.\n\
         One thing is broken: worker cannot reach redis:6379. Use Explain on the page to find out why.\n\
         To use the command line of a host:",
        server.url()
    ));
    for daemon in &daemons {
        let cli = format!("sudo {} --socket {}", daemon.program().display(), daemon.socket().display());
        print_line(format!("  {}: {cli} status", daemon.host().name()));
    }
    print_line("\nPress Ctrl-C to stop and clean up.");
    while !stop.is_received() {
        std::thread::sleep(StopSignal::POLL_INTERVAL);
    }
    Ok(0)
}

fn host(switch: &Switch, number: u8) -> Result<Host, Error> {
    let host = Host::joined(&format!("node{number}"), switch, &format!("192.168.1.{}/24", 10 + number))?;
    host.add_route("0.0.0.0/0", "192.168.1.1")?;
    host.run("sh", ["-c", CREATE_FILES])?;
    Ok(host)
}

/// Joins all hosts to the first one, and creates the networks.
fn form_cluster(daemons: &[TestDaemon<'_>]) -> Result<(), Error> {
    daemons[0].ok(["cluster", "init"])?;
    for daemon in &daemons[1..] {
        daemon.ok(["cluster", "join", &daemons[0].ok(["cluster", "token", "-q"])?])?;
    }
    for (name, flags) in NETWORKS {
        daemons[0].ok(format!("network create -o dns=true {flags} {name}").split(' '))?;
        let is_known = |daemon: &TestDaemon<'_>| daemon.ok(["network", "inspect", name]).is_ok();
        until(&format!("all hosts know the network {name}"), || daemons.iter().all(is_known));
    }
    Ok(())
}

/// Adds the deliberate fault: a firewall rule in `redis` that drops the connections of `worker`.
fn block_worker(daemons: &[TestDaemon<'_>]) -> Result<(), Error> {
    let listing = daemons[1].ok(["endpoint", "ls", "--format", "json"])?;
    let endpoints: Vec<serde_json::Value> = serde_json::from_str(&listing).unwrap_or_default();
    let worker = endpoints.iter().find(|endpoint| endpoint["name"] == "worker");
    let address = worker.and_then(|worker| worker["addresses"][0].as_str()?.split('/').next()).unwrap_or_default();
    let rule = format!("ip saddr {address} tcp dport 6379 counter drop");
    let table = format!("table inet filter {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}");
    daemons[0].ok(["exec", "redis", "nft", &table]).map(drop)
}

impl Container {
    fn start(&self, daemon: &TestDaemon<'_>) -> Result<(), Error> {
        let Self { name, networks, port, uses, .. } = self;
        let script = format!(
            "busybox httpd -p {port} -h /run/www; while sleep 1; do for server in {uses}; do \
             busybox wget -q -O /dev/null http://$server/$((RANDOM % 8)); done; done 2>/dev/null"
        );
        let label = format!("trunkline.port={port}");

        let mut arguments = vec!["run", "-d", "--name", name];
        arguments.extend(networks.iter().flat_map(|network| ["--net", network]));
        if UNUSUAL_WEB_SERVERS.contains(name) {
            arguments.extend(["--label", &label]);
        }
        arguments.extend(["busybox", "sh", "-c", &script]);
        daemon.ok(arguments).map(drop)
    }
}
