//! Tests of the Debian package under systemd: installation, socket activation, upgrade, removal and purge.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Stdio;

use testkit::{Host, Machine, Port, Switch, until};

use crate::fixtures::advice;

/// Returns the path of the package that `cargo xtask test` built.
fn package() -> PathBuf {
    let path = std::env::var_os("TRUNKLINE_DEB").map(PathBuf::from);
    path.unwrap_or_else(|| panic!("TRUNKLINE_DEB names no package: build it with `cargo xtask deb`"))
}

/// A machine with the package installed, and a router on the same LAN.
struct PackageFixture<'h> {
    machine: Machine<'h>,
    router: &'h Host,
}

fn lan() -> (Switch, Host, Host) {
    let switch = Switch::plain().unwrap();
    let host = Host::new("host").unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    (switch, host, router)
}

impl<'h> PackageFixture<'h> {
    fn installed(host: &'h Host, router: &'h Host) -> Self {
        let machine = Machine::boot(host).unwrap();
        machine.put(&package(), "/root/trunkline.deb").unwrap();
        let fixture = Self { machine, router };
        let installed = fixture.ok("dpkg -i /root/trunkline.deb");
        assert!(installed.contains("sudo trunkline expose --all"), "{installed}");
        fixture
    }

    fn ok(&self, line: &str) -> String {
        self.machine.ok(line).unwrap_or_else(|error| {
            let journal = self.machine.ok("journalctl --no-pager -n 40 -u 'trunkline*'").unwrap_or_default();
            panic!("{error}\n{journal}")
        })
    }

    fn property(&self, name: &str) -> String {
        self.ok(&format!("systemctl show trunkline.service -P {name}"))
    }

    fn lan(&self) {
        self.ok("trunkline network create --subnet 192.168.1.0/24 --gateway 192.168.1.1 -o parent=eth0 mcv");
        self.ok("trunkline run -d --name web --net mcv --ip 192.168.1.20 -- sleep 100000");
        self.ping();
    }

    fn ping(&self) {
        self.router.run("ping", ["-c", "1", "192.168.1.20"]).unwrap();
    }
}

#[test]
fn package_installs_upgrades_and_uninstalls() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    assert_eq!(
        fixture.ok("systemctl is-active trunkline.socket trunkline-public.socket trunkline.service"),
        "active\nactive\nactive"
    );
    assert_eq!(fixture.ok("systemctl is-enabled trunkline.socket trunkline.service"), "enabled\nenabled");
    fixture.lan();
    // An upgrade restarts the daemon without losing packets.
    let before = fixture.property("MainPID");
    let mut pings = fixture.router.command("ping", ["-i", "0.01", "-q", "192.168.1.20"]);
    pings.stdout(Stdio::piped());
    let pings = fixture.router.spawn(pings).unwrap();
    let upgraded = fixture.ok("dpkg -i /root/trunkline.deb");
    assert!(!upgraded.contains("trunkline expose"), "{upgraded}");
    assert_eq!(fixture.ok("systemctl is-active trunkline.socket trunkline.service"), "active\nactive");
    assert_ne!(fixture.property("MainPID"), before);
    assert!(fixture.ok("trunkline ps").contains("web"));
    fixture.router.run("kill", ["-INT", &pings.id().to_string()]).unwrap();
    let summary = String::from_utf8(pings.wait_with_output().unwrap().stdout).unwrap();
    assert!(summary.contains(" 0% packet loss"), "{summary}");
    fixture.ping();
    // An upgrade preserves local configuration changes.
    fixture.ok("echo 'log_format = \"json\"' >> /etc/trunkline/trunkline.toml");
    fixture.ok("dpkg -i /root/trunkline.deb");
    fixture.ok("grep -q json /etc/trunkline/trunkline.toml");
    // An upgrade replaces each copy of the CNI plugin. The extra byte stands for an older version.
    fixture.ok("echo >>/usr/lib/trunkline/trunkline-cni");
    fixture.ok("trunkline install --cni --podman && trunkline install --cni --cni-bin '/opt/cni/other bin'");
    fixture.ok("dpkg -i /root/trunkline.deb");
    for copy in ["/opt/cni/bin/trunkline-cni", "'/opt/cni/other bin/trunkline-cni'"] {
        fixture.ok(&format!("test ! -L {copy} && cmp {copy} /usr/lib/trunkline/trunkline-cni"));
    }
    // Removing the package must delete the plugins but keep containers connected.
    let docker = "systemctl is-active trunkline-docker.service";
    assert_eq!(fixture.ok(docker), "active");
    // Starting the service also starts the Docker relay.
    fixture.ok("systemctl stop 'trunkline*' && systemctl start trunkline");
    assert_eq!(fixture.ok(docker), "active");
    fixture.ok("dpkg -r trunkline");
    // Skip the systemd directories: by Debian convention, units stay enabled until the package is purged.
    let left = "find /opt/cni /usr/libexec /usr/local/libexec /run/docker/plugins -name 'trunkline*'";
    assert_eq!(fixture.ok(left), "");
    fixture.ping();
    assert!(fixture.machine.ok("systemctl is-active trunkline.service").is_err());
    fixture.ok("test -e /etc/trunkline/trunkline.toml && test -e /var/lib/trunkline/trunkline.redb");
    // Reinstalling picks up the existing state.
    fixture.ok("dpkg -i /root/trunkline.deb");
    assert!(fixture.ok("trunkline ps").contains("web"));
    fixture.ok("trunkline rm -f web");
    assert_eq!(fixture.ok(&format!("{docker} trunkline-dns.service")), "active\nactive");
    fixture.ok("trunkline network create -o parent=eth0 -o host_access=true --subnet 10.7.0.0/24 near");
    fixture.ok("trunkline run -d --net near sleep 1000");
    // Purging lists each leftover interface with a command to remove it.
    let message = fixture.ok("dpkg -P trunkline 2>&1");
    assert!(message.contains("host access to network near"), "{message}");
    fixture.ok(message.lines().find_map(|line| line.split_once("run: ")).unwrap().1);
    assert!(!fixture.ok("ip link").contains("trunkline"));
    fixture.ok("test ! -e /var/lib/trunkline && test ! -e /etc/trunkline && test ! -e /usr/lib/trunkline");
    assert_eq!(fixture.ok("find /etc/systemd /var/lib/systemd/deb-systemd-helper-enabled -name 'trunkline*'"), "");
}

#[test]
fn upgrade_leaves_disabled_units_off() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    fixture.ok("systemctl disable --now trunkline-dns.service && trunkline install --docker --uninstall");
    assert_eq!(fixture.ok("ls /run/docker/plugins"), "");
    fixture.ok("dpkg -i /root/trunkline.deb");
    assert_eq!(fixture.ok("systemctl show -P ActiveState trunkline-dns.service"), "inactive");
    assert_eq!(fixture.ok("ls /run/docker/plugins"), "");
    // `trunkline install` applies its change without restarting the daemon.
    let pid = fixture.property("MainPID");
    fixture.ok("trunkline install --docker");
    assert_eq!(fixture.ok("ls /run/docker/plugins").lines().count(), 4);
    assert_eq!(fixture.property("MainPID"), pid);
}

#[test]
fn podmans_socket_survives_an_update_of_podman_unless_it_is_masked() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    let state = || fixture.ok("systemctl show -P ActiveState podman.socket");
    // dpkg runs the same scripts as for a new version.
    let update = "dpkg -i /var/cache/lab/podman/podman_*.deb";

    fixture.ok(update);
    assert_eq!(state(), "active");
    fixture.ok("systemctl stop podman.socket");
    assert_eq!(state(), "inactive");

    fixture.ok(&format!("systemctl mask podman.socket && {update}"));
    assert_eq!(state(), "inactive");
}

#[test]
fn upgrade_enables_new_units() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    // Simulate a previous package that did not have these units.
    fixture.ok("cd /usr/lib/systemd/system && units=$(ls trunkline-dns.service trunkline-docker.service) && \
            systemctl disable --now $units && DPKG_MAINTSCRIPT_PACKAGE=trunkline deb-systemd-helper purge $units");
    fixture.ok("systemctl restart trunkline.service docker.service");
    let docker_pid = fixture.ok("systemctl show -P MainPID docker");
    fixture.ok("dpkg -i /root/trunkline.deb");
    fixture.ok("systemctl is-active trunkline-dns.service");
    fixture
        .ok("docker network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 --subnet 10.7.0.0/24 a");
    assert_eq!(fixture.ok("systemctl show -P MainPID docker"), docker_pid);
    let warnings = fixture.ok("dpkg -r trunkline 2>&1");
    assert!(warnings.lines().any(|line| line.contains("Docker networks") && line.ends_with(": a")), "{warnings}");
}

#[test]
fn api_socket_activates_daemon() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    fixture.lan();
    fixture.ok("systemctl stop trunkline.service");
    assert_eq!(fixture.ok("systemctl is-active trunkline.socket"), "active");
    assert!(fixture.machine.ok("systemctl is-active trunkline.service").is_err());
    fixture.ping();
    assert!(fixture.ok("trunkline network ls").contains("mcv"));
    assert_eq!(fixture.ok("systemctl is-active trunkline.service"), "active");
    assert_eq!(fixture.ok("stat -c '%a %U:%G' /run/trunkline/trunkline.sock"), "660 root:root");
    assert_eq!(fixture.ok("stat -c %a /run/trunkline /run/trunkline/public.sock"), "711\n666");
    assert!(fixture.ok("setpriv --reuid 12345 --clear-groups trunkline network ls").contains("mcv"));
    // systemd restarts a killed daemon.
    fixture.ok("systemctl kill -s KILL trunkline.service");
    assert!(fixture.ok("trunkline ps").contains("web"));
    fixture.ping();
    assert_eq!(fixture.ok("trunkline check --format json"), "[]");
}

/// The DNS server gets its sockets from the daemon, and must keep them if it restarts while the daemon is stopped.
#[test]
fn dns_server_runs_unprivileged_and_restarts_without_daemon() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    fixture.ok("trunkline network create --subnet 192.168.1.0/24 -o parent=eth0 -o dns=true lan");
    fixture.ok("trunkline run -d --name web --net lan --ip 192.168.1.20 -- sleep 100000");
    let processes: serde_json::Value = serde_json::from_str(&fixture.ok("trunkline ps --format json")).unwrap();
    let pid = processes[0]["pid"].to_string();
    let query = format!("nsenter --net --mount --root --target {pid} getent ahostsv4 web.lan");
    let resolves = || fixture.machine.ok(&query).is_ok_and(|found| found.starts_with("192.168.1.20 "));
    until!(resolves());

    fixture.ok("systemctl stop trunkline-dns.service");
    let report = testkit::wait_for("check reports the stopped server", || {
        let report = fixture.ok("trunkline check --format json || true");
        report.contains("dns_not_running").then_some(report)
    });
    fixture.ok(&advice::command(&report, "trunkline-dns"));
    until!(resolves());

    let process = "/proc/$(systemctl show trunkline-dns.service -P MainPID)";
    assert_eq!(fixture.ok(&format!("stat -c %U {process}")), "trunkline-dns");
    assert!(fixture.ok(&format!("grep CapBnd {process}/status")).ends_with("\t0000000000000000"));
    fixture.ok("systemctl stop trunkline.socket trunkline-public.socket trunkline.service");
    fixture.ok("systemctl restart trunkline-dns.service");
    assert!(fixture.ok(&query).starts_with("192.168.1.20 "));
    assert!(fixture.machine.ok("systemctl is-active trunkline.service").is_err());
}

#[test]
fn web_server_is_off_by_default_and_runs_unprivileged() {
    let (_switch, host, router) = lan();
    host.add_address("eth0", "192.168.1.5/24").unwrap();
    let fixture = PackageFixture::installed(&host, &router);
    let property = |name: &str| fixture.ok(&format!("systemctl show trunkline-web.service -P {name}"));
    assert_eq!([property("UnitFileState"), property("ActiveState")], ["disabled", "inactive"]);
    fixture.ok("test -s /usr/share/trunkline/web/licenses.txt");
    fixture.ok("echo TRUNKLINE_WEB_LISTEN=0.0.0.0:9680 > /etc/trunkline/web.env");
    fixture.ok("systemctl enable --now trunkline-web.service");
    let pid = property("MainPID");
    assert_eq!(fixture.ok(&format!("stat -c %U /proc/{pid}")), "trunkline-web");
    assert!(fixture.ok(&format!("grep CapBnd /proc/{pid}/status")).ends_with("\t0000000000000000"));

    // An upgrade restarts the server, which keeps its certificate.
    let certificate = "md5sum /var/lib/trunkline-web/self-signed.pem";
    let before = fixture.ok(certificate);
    let token = fixture.ok("trunkline web token");
    fixture.ok("dpkg -i /root/trunkline.deb");
    assert_ne!(property("MainPID"), pid);
    assert_eq!(fixture.ok(certificate), before);
    let get = |path: &str| {
        let header = format!("Authorization: Bearer {token}");
        let url = format!("https://192.168.1.5:9680{path}");
        router.run("curl", ["-sSfk", "-H", &header, &url]).unwrap().stdout
    };
    assert!(get("/").contains("<script"));
    assert!(get("/api/topology").contains(r#""redacted":false"#));
    assert!(!fixture.ok("journalctl --no-pager -u 'trunkline*'").contains(&token));
    fixture.ok("dpkg -P trunkline && test ! -e /var/lib/trunkline-web && test ! -e /usr/share/trunkline");
    assert_eq!(property("MainPID"), "0");
}

/// Configures systemd-resolved as described in `man trunkline-dns`.
#[test]
fn systemd_resolved_resolves_container_names() {
    let (_switch, host, router) = lan();
    // `getent` looks up IPv4 addresses only if the host has one (`AI_ADDRCONFIG`).
    host.add_address("eth0", "192.168.1.5/24").unwrap();
    let fixture = PackageFixture::installed(&host, &router);
    fixture.ok("echo 'dns_listen = [\"127.0.0.1:5300\"]' >> /etc/trunkline/trunkline.toml");
    fixture.ok("systemctl restart trunkline.service");
    fixture.ok("mkdir -p /etc/systemd/resolved.conf.d");
    fixture.ok(
        "printf '[Resolve]\nDNS=127.0.0.1:5300\nDomains=~internal\n' > /etc/systemd/resolved.conf.d/trunkline.conf",
    );
    fixture.ok("systemctl restart systemd-resolved");
    fixture.ok("ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf");
    fixture.ok("trunkline network create --subnet 192.168.1.0/24 -o parent=eth0 -o dns=true lan");
    fixture.ok("trunkline run -d --name web --net lan --ip 192.168.1.20 -- sleep 100000");
    let request = "getent ahostsv4 web.lan.internal";
    until!(fixture.machine.ok(request).is_ok_and(|found| found.starts_with("192.168.1.20 ")));
}

/// dockerd contacts its plugins at startup and starts no containers until they respond.
#[test]
fn docker_boots_whatever_is_wrong_with_trunkline() {
    let (_switch, host, router) = lan();
    let mut fixture = PackageFixture::installed(&host, &router);
    let drop_in = "/etc/systemd/system/trunkline.service.d";
    let run = "docker run -d --restart always --stop-signal KILL";
    fixture.ok("systemctl enable --now docker");
    fixture.machine.import_busybox("docker").unwrap();
    // Docker's first call starts the daemon.
    fixture.ok("systemctl stop trunkline.service");
    fixture.ok(
        "docker network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 --subnet 192.168.1.0/24 lan",
    );
    fixture.ok(&format!("{run} --name web --network lan --ip 192.168.1.20 busybox sleep 100000"));
    fixture.ok(&format!("{run} --name plain busybox sleep 100000"));

    // The watchdog replaces a hung daemon, and leaves a healthy one alone.
    assert_eq!(fixture.property("WatchdogUSec"), "30s");
    fixture.ok(&format!(r"mkdir {drop_in} && printf '[Service]\nWatchdogSec=4\n' > {drop_in}/test.conf"));
    fixture.ok("systemctl daemon-reload && systemctl restart trunkline && sleep 6");
    assert_eq!(fixture.property("NRestarts"), "0");
    fixture.ok("systemctl kill -s STOP trunkline");
    fixture.ok("docker restart web");
    assert_eq!(fixture.property("NRestarts"), "1");
    fixture.ping();

    // First the daemon crashes at every start, and then the binary is damaged, which also stops the relay.
    let crash = format!(r"printf '[Service]\nExecStart=\nExecStart=/bin/false\n' > {drop_in}/test.conf");
    let damage = "mv /usr/bin/trunkline /root && cp /bin/false /usr/bin/trunkline";
    for (fault, reason) in [(crash.as_str(), "the daemon does not start"), (damage, "relay for Docker is not running")]
    {
        fixture.ok(fault);
        fixture.machine.cut_power().unwrap();
        fixture.machine.power_on().unwrap();
        let running = || fixture.machine.ok("timeout 5 docker ps --format '{{.Names}}'");
        until!(running().is_ok_and(|names| names == "plain"));
        let error = fixture.ok("docker inspect -f '{{.State.Error}}' web");
        assert!(error.contains(reason), "{error}");

        fixture.ok(&format!("rm -f {drop_in}/test.conf; [ ! -e /root/trunkline ] || mv /root/trunkline /usr/bin"));
        fixture.ok("systemctl daemon-reload && systemctl restart trunkline && docker start web");
        fixture.ping();
    }
}

#[test]
fn watchdog_replaces_a_hung_relay_and_dns_server() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    let units = ["trunkline-docker", "trunkline-dns"];
    let restarts = |unit: &str| fixture.ok(&format!("systemctl show {unit} -P NRestarts"));
    for unit in units {
        assert_eq!(fixture.ok(&format!("systemctl show {unit} -P WatchdogUSec")), "30s");
        let drop_in = format!("/etc/systemd/system/{unit}.service.d");
        fixture.ok(&format!(r"mkdir {drop_in} && printf '[Service]\nWatchdogSec=4\n' > {drop_in}/test.conf"));
    }
    fixture.ok(&format!("systemctl daemon-reload && systemctl restart {} && sleep 6", units.join(" ")));

    for unit in units {
        assert_eq!(restarts(unit), "0", "{unit} was idle");
        fixture.ok(&format!("systemctl kill -s STOP {unit}"));
    }
    until!(units.iter().all(|unit| restarts(unit) == "1"));
}

/// Ubuntu's snap mounts the containers' network namespaces where the host sees only empty files.
#[test]
fn docker_works_in_a_mount_namespace_of_its_own() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    let drop_in = "/etc/systemd/system/docker.service.d";
    let settings =
        r"[Service]\nPrivateMounts=yes\nExecStart=\nExecStart=/usr/sbin/dockerd -H fd:// --exec-root=/run/snap";
    fixture.ok(&format!("mkdir -p {drop_in} && printf '{settings}' > {drop_in}/zz-test.conf"));
    fixture.ok("systemctl daemon-reload && systemctl mask --now containerd && systemctl restart docker");
    fixture.machine.import_busybox("docker").unwrap();
    fixture.ok(
        "docker network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 --subnet 192.168.1.0/24 lan",
    );
    fixture.ok("docker run -d --name web --network lan --ip 192.168.1.20 -p 80:8096 busybox httpd -f -p 8096 -h /etc");
    assert_eq!(fixture.ok("stat -f -c %T /run/snap/netns/* | sort -u"), "tmpfs");

    // Only rules in the container's namespace can map the port.
    until!(router.output("curl", ["-sf", "-m", "1", "http://192.168.1.20/hostname"]).unwrap().success());
    fixture.ok("systemctl restart trunkline && trunkline check");
}

#[test]
fn startup_failure_is_reported_to_clients() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    fixture.lan();
    fixture.ok("cp /etc/trunkline/trunkline.toml /root && echo 'metrcs = \"x\"' >> /etc/trunkline/trunkline.toml");
    assert!(fixture.machine.ok("systemctl restart trunkline.service").is_err());
    let status = fixture.machine.ok("trunkline status").unwrap_err().to_string();
    assert!(status.contains("the daemon failed to start"), "{status}");
    assert!(status.contains("metrcs"), "{status}");
    let socket = fixture.machine.host_path("/run/docker/plugins/trunkline-macvlan.sock").display().to_string();
    let request = ["-sS", "-X", "POST", "--unix-socket", &socket, "http://plugin/NetworkDriver.CreateNetwork"];
    let response = host.run("curl", request).unwrap().stdout;
    assert!(response.contains("\"Err\":\"Trunkline is unavailable: the daemon failed to start"), "{response}");
    assert!(response.contains("metrcs"), "{response}");
    fixture.ping();
    // Startup is retried, so fixing the configuration file is enough to recover.
    fixture.ok("cp /root/trunkline.toml /etc/trunkline");
    testkit::until("the daemon is back", || {
        fixture.machine.ok("trunkline ps").is_ok_and(|running| running.contains("web"))
    });
}

/// Starts a TLS handshake with etcd's peer port, which logs the server name when the connection ends.
fn send_server_name(host: &Host, name: &str) {
    let sized = |data: &[u8]| [&(data.len() as u16).to_be_bytes(), data].concat();
    let names = sized(&[&[0], &sized(name.as_bytes())[..]].concat());
    let extensions = sized(&[&[0, 0], &sized(&names)[..]].concat());
    // TLS 1.2, no randomness, no session, one cipher suite and no compression (RFC 5246 section 7.4.1.2).
    let hello = [&[3, 3][..], &[0; 33], &[0, 2, 0xc0, 0x2b, 1, 0], &extensions].concat();

    let mut stream = host.enter(|| TcpStream::connect("192.168.1.5:7949").unwrap()).unwrap();
    for fragment in [&[1, 0], &sized(&hello)[..]].concat().chunks(16_384) {
        stream.write_all(&[&[22, 3, 1], &sized(fragment)[..]].concat()).unwrap();
    }
    let _ = stream.read(&mut [0]);
}

#[test]
fn gossip_runs_as_its_own_unprivileged_unit() {
    let (_switch, host, router) = lan();
    host.add_address("eth0", "192.168.1.5/24").unwrap();
    let fixture = PackageFixture::installed(&host, &router);
    let gossip = |name: &str| fixture.ok(&format!("systemctl show trunkline-gossip.service -P {name}"));
    let report = || fixture.machine.ok("trunkline check || true").unwrap();
    let is_member =
        || fixture.ok("trunkline status --format json").contains("\"trunkline\":") && !report().contains("gossip");
    let settings = "store = \"etcd://127.0.0.1:2379\"\nadvertise = \"eth0\"";
    fixture.ok(&format!("echo '{settings}' > /etc/trunkline/trunkline.toml"));
    fixture.ok("dpkg --purge serf && systemctl start etcd && systemctl restart trunkline");

    // The machine has no package mirror.
    until!(report().contains("serf is not installed"));
    let install = advice::command(&report(), "apt install");
    fixture.ok(&install.replace("apt install serf", "dpkg -i /var/cache/lab/serf/*.deb"));
    until!(is_member());
    let pid = gossip("MainPID");
    assert_eq!(fixture.ok(&format!("stat -c %U /proc/{pid}")), "trunkline-gossip");
    assert!(fixture.ok(&format!("grep CapBnd /proc/{pid}/status")).ends_with("\t0000000000000000"));

    fixture.ok("systemctl kill trunkline-gossip");
    until!(![pid.as_str(), "0"].contains(&gossip("MainPID").as_str()) && is_member());
    fixture.ok("systemctl stop trunkline.socket trunkline-public.socket trunkline");
    assert_eq!(gossip("ActiveState"), "inactive");
}

#[test]
fn cluster_store_runs_as_its_own_unprivileged_unit() {
    let (_switch, host, router) = lan();
    host.add_address("eth0", "192.168.1.5/24").unwrap();
    let fixture = PackageFixture::installed(&host, &router);
    let store = |name: &str| fixture.ok(&format!("systemctl show trunkline-store.service -P {name}"));
    let attaches = || fixture.machine.ok("trunkline run --rm --net mcv true").is_ok();
    assert_eq!(store("ActiveState"), "inactive");
    fixture.lan();
    // The distribution's own etcd service does not get in the way.
    fixture.ok("systemctl start etcd && trunkline cluster init");
    let pid = store("MainPID");
    assert_eq!(fixture.ok(&format!("stat -c %U /proc/{pid}")), "trunkline-store");
    assert!(fixture.ok(&format!("grep CapBnd /proc/{pid}/status")).ends_with("\t0000000000000000"));
    fixture.ok(&format!("test ! -e /proc/{pid}/root/var/lib/trunkline"));
    assert_ne!(store("MemoryMax"), "infinity");
    // An upgrade restarts only the daemon.
    fixture.ok("dpkg -i /root/trunkline.deb");
    assert_eq!(store("MainPID"), pid);
    // journald splits a long entry. Only a few of these warnings pass the filter, so the first one shows where it does,
    // and the second one has the forged verdict at the start of its second piece.
    let forged = "panic: crc mismatch ";
    send_server_name(&host, &forged.repeat(2500));
    let offset = testkit::wait_for("the second piece", || {
        let journal = fixture.ok("journalctl -a -o cat -u trunkline-store");
        journal.lines().filter(|line| !line.starts_with('{')).find_map(|line| line.find(forged))
    });
    send_server_name(&host, &("x".repeat(forged.len() - offset) + &forged.repeat(2500)));
    until!(fixture.machine.ok("journalctl -a -o cat -u trunkline-store | grep -q '^panic: crc mismatch'").is_ok());
    fixture.ok("systemctl stop trunkline-store");
    let found = testkit::wait_for("check reports the exits", || {
        let found = fixture.ok("trunkline check --format json || true");
        (found.contains("keeps exiting") || found.contains("crc mismatch")).then_some(found)
    });
    assert!(!found.contains("crc mismatch"), "{found}");
    fixture.ok("systemctl start trunkline-store");
    fixture.ok("systemctl kill -s KILL trunkline-store.service");
    until!(attaches());
    // At boot, the daemon starts the store.
    fixture.ok("systemctl stop trunkline.service trunkline-store.service && rm /run/trunkline/store");
    fixture.ok("systemctl start trunkline.service");
    until!(attaches());
    // The daemon reads etcd's verdict from the journal.
    let wal = "/var/lib/trunkline/store/data/member/wal";
    fixture.ok(&format!("systemctl stop trunkline-store && truncate -s 0 {wal}/*.wal"));
    fixture.ok("systemctl start trunkline-store");
    let found = testkit::wait_for("check reports the damage", || {
        let found = fixture.ok("trunkline check --format json || true");
        (found.contains("store_member_damaged") && found.contains("journalctl")).then_some(found)
    });
    let journal = fixture.ok(&advice::command(&found, "journalctl"));
    assert!(journal.contains("etcd"), "{journal}");
    // The daemon's capabilities suffice to read, replace and delete etcd's files.
    fixture.ok("systemctl stop trunkline-store.service && trunkline cluster recover --yes");
    fixture.ok("trunkline cluster leave && test ! -e /var/lib/trunkline/store");
    assert_eq!(store("ActiveState"), "inactive");
    assert!(attaches());
    fixture.ok("trunkline cluster init && dpkg -P trunkline && test ! -e /var/lib/trunkline");
    assert_eq!(store("MainPID"), "0");
    fixture.ping();
}

/// The daemon must share the host's mount namespace and have only the capabilities that it needs.
#[test]
fn service_unit_restricts_privileges() {
    let (_switch, host, router) = lan();
    let fixture = PackageFixture::installed(&host, &router);
    fixture.ok("systemd-analyze verify --man=no /usr/lib/systemd/system/trunkline*.service \
         /usr/lib/systemd/system/trunkline*.socket");
    let pid = fixture.property("MainPID");
    let namespace = |pid: &str| fixture.ok(&format!("readlink /proc/{pid}/ns/mnt"));
    assert_eq!(namespace(&pid), namespace("1"));
    let status = fixture.ok(&format!("cat /proc/{pid}/status"));
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned();
    // CAP_CHOWN 0, DAC_READ_SEARCH 2, NET_BIND_SERVICE 10, NET_BROADCAST 11, NET_ADMIN 12, NET_RAW 13, SYS_PTRACE 19,
    // SYS_ADMIN 21.
    let expected = [0, 2, 10, 11, 12, 13, 19, 21].iter().fold(0u64, |set, bit| set | 1 << bit);
    for set in ["CapBnd:", "CapPrm:", "CapEff:"] {
        assert_eq!(u64::from_str_radix(&field(set), 16).unwrap(), expected, "{set}");
    }
    assert_eq!((field("NoNewPrivs:").as_str(), field("Seccomp:").as_str()), ("1", "2"));
    assert_eq!(fixture.property("RestrictNamespaces"), "net");
    let allowed = fixture.property("SystemCallFilter");
    for call in ["chroot", "pivot_root", "process_vm_writev", "keyctl", "io_uring_setup", "setuid"] {
        assert!(!allowed.split(' ').any(|name| name == call), "{call}");
    }
    // Overlays, NAT and macvlan work under these restrictions.
    host.add_address("eth0", "192.168.56.1/24").unwrap();
    fixture.ok("echo 'advertise = \"eth0\"' >> /etc/trunkline/trunkline.toml && systemctl restart trunkline.service");
    fixture.ok("trunkline network create -d overlay --subnet 10.7.0.0/24 ov");
    fixture.ok("trunkline run -d --name a --net ov -- sleep 100000");
    fixture.ok("trunkline run --rm --net ov -- ping -c 1 10.7.0.2");
    let filters = fixture.ok("tc filter show dev tl-gw0 ingress");
    assert!(filters.contains(" trunkline "), "{filters}");
    fixture.lan();
    fixture.ok("ip netns add blue && trunkline network connect mcv /run/netns/blue");
    fixture.ok("ip netns exec blue ping -c 1 192.168.1.20");
    assert_eq!(fixture.ok("trunkline check --format json"), "[]");
    let exposure = fixture.ok("systemd-analyze security --no-pager trunkline.service | tail -n 1");
    assert!(exposure.contains("MEDIUM") || exposure.contains("OK"), "{exposure}");
}

/// Starts a container from the user's Quadlet files.
const ROOTLESS_QUADLET: &str = r#"
export XDG_RUNTIME_DIR=/run/user/4242
mkdir -p ~/.config/containers/systemd && cd ~/.config/containers
printf '[storage]\ndriver = "vfs"\n' > storage.conf
printf '[Network]\nNetworkName=lan\nDriver=trunkline-macvlan\nOptions=network=lan\n' > systemd/lan.network
printf '[Container]\nImage=localhost/busybox\nExec=/busybox sleep 100000\nStopTimeout=0\n' > systemd/web.container
# A user cannot mount /proc on this machine, which has replaced a file in it.
printf 'PodmanArgs=--pid=host\nNetwork=lan.network\n[Install]\nWantedBy=default.target\n' >> systemd/web.container
tar -C /bin -c busybox | podman import - localhost/busybox
systemctl --user daemon-reload
systemctl --user start web
"#;

#[test]
fn rootless_quadlet_returns_after_a_reboot() {
    let (_switch, host, router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
    let mut fixture = PackageFixture::installed(&host, &router);
    fixture.ok("test ! -e /run/trunkline/rootless.sock && groupadd media && useradd -m -u 4242 -G media alice");
    fixture.ok(r#"echo 'rootless = [{ network = "lan", users = ["@media"] }]' >> /etc/trunkline/trunkline.toml"#);
    // logind rejects callers outside its cgroup namespace.
    fixture.ok("systemd-run --wait loginctl enable-linger alice && systemctl restart trunkline user@4242");
    fixture.ok("trunkline network create --subnet 192.168.1.0/24 --ip-range 192.168.1.20/32 -o parent=eth0 lan");
    let as_alice = "setpriv --reuid=alice --regid=alice --init-groups --reset-env sh -ec".split(' ');
    let started = fixture.machine.output(as_alice.chain([ROOTLESS_QUADLET])).unwrap();
    assert!(started.success(), "{started}\n{}", fixture.ok("journalctl --no-pager -n 40"));
    fixture.ping();
    // Let the user's services start before the daemon, so that they must wait for it.
    let drop_in = "/etc/systemd/system/trunkline.service.d";
    fixture.ok(&format!(r"mkdir {drop_in} && printf '[Service]\nExecStartPre=sleep 5\n' > {drop_in}/slow.conf"));
    fixture.machine.shut_down().unwrap();
    fixture.machine.power_on().unwrap();
    until!(router.output("ping", ["-c", "1", "-W", "1", "192.168.1.20"]).unwrap().success());
    assert!(fixture.ok("trunkline endpoint ls").contains("alice/systemd-web"));
    fixture.ok("trunkline check");
}
