//! The Debian package on a machine with systemd: installed, started by its sockets, upgraded, removed, purged.

use lab::{Host, Machine, Port, Switch, until};
use std::path::PathBuf;
use std::process::Stdio;

/// The package: `cargo xtask test` builds it.
fn package() -> PathBuf {
    let path = std::env::var_os("TRUNKLINE_DEB").map(PathBuf::from);
    path.unwrap_or_else(|| panic!("TRUNKLINE_DEB names no package: build it with `cargo xtask deb`"))
}

/// A machine on a LAN, with the package installed; and a router there.
struct Rig<'h> {
    machine: Machine<'h>,
    router: &'h Host,
}

fn lan() -> (Switch, Host, Host) {
    let switch = Switch::plain().unwrap();
    let (host, router) = (Host::new("host").unwrap(), Host::joined("router", &switch, "192.168.1.1/24").unwrap());
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    (switch, host, router)
}

impl<'h> Rig<'h> {
    fn installed(host: &'h Host, router: &'h Host) -> Self {
        let machine = Machine::boot(host).unwrap();
        machine.put(&package(), "/root/trunkline.deb").unwrap();
        let rig = Self { machine, router };
        rig.ok("dpkg -i /root/trunkline.deb");
        rig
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
fn it_is_installed_upgraded_and_removed() {
    let (_switch, host, router) = lan();
    let rig = Rig::installed(&host, &router);
    assert_eq!(
        rig.ok("systemctl is-active trunkline.socket trunkline-public.socket trunkline.service"),
        "active\nactive\nactive"
    );
    assert_eq!(rig.ok("systemctl is-enabled trunkline.socket trunkline.service"), "enabled\nenabled");
    rig.lan();
    // An upgrade is a new daemon, and no lost packet.
    let before = rig.property("MainPID");
    let mut pings = rig.router.command("ping", ["-i", "0.01", "-q", "192.168.1.20"]);
    pings.stdout(Stdio::piped());
    let pings = rig.router.spawn(pings).unwrap();
    rig.ok("dpkg -i /root/trunkline.deb");
    assert_eq!(rig.ok("systemctl is-active trunkline.socket trunkline.service"), "active\nactive");
    assert_ne!(rig.property("MainPID"), before);
    assert!(rig.ok("trunkline ps").contains("web"));
    rig.router.run("kill", ["-INT", &pings.id().to_string()]).unwrap();
    let answered = String::from_utf8(pings.wait_with_output().unwrap().stdout).unwrap();
    assert!(answered.contains(" 0% packet loss"), "{answered}");
    rig.ping();
    // Settings that somebody changed are theirs.
    rig.ok("echo 'log_format = \"json\"' >> /etc/trunkline/trunkline.toml");
    rig.ok("dpkg -i /root/trunkline.deb");
    rig.ok("grep -q json /etc/trunkline/trunkline.toml");
    // Links for engines go with the programs that they lead to; a container's network stays.
    rig.ok("trunkline install --cni --podman");
    let docker = "systemctl is-active trunkline-docker-macvlan.socket trunkline-docker-ipam.socket";
    assert_eq!(rig.ok(docker), "active\nactive");
    // Whoever stops everything and starts the daemon has Docker's sockets again, too.
    rig.ok("systemctl stop 'trunkline*' && systemctl start trunkline");
    assert_eq!(rig.ok(docker), "active\nactive");
    rig.ok("dpkg -r trunkline");
    // The package's own units stay enabled until it is purged, as Debian's do.
    let left = "find /opt/cni /usr/libexec /usr/local/libexec /run/docker/plugins -name 'trunkline*'";
    assert_eq!(rig.ok(left), "");
    rig.ping();
    assert!(rig.machine.ok("systemctl is-active trunkline.service").is_err());
    rig.ok("test -e /etc/trunkline/trunkline.toml && test -e /var/lib/trunkline/trunkline.redb");
    // Installed again it knows what is there.
    rig.ok("dpkg -i /root/trunkline.deb");
    assert!(rig.ok("trunkline ps").contains("web"));
    rig.ok("trunkline rm -f web");
    assert_eq!(rig.ok(&format!("{docker} trunkline-dns.service")), "active\nactive\nactive");
    rig.ok("trunkline network create -o parent=eth0 -o host_access=true --subnet 10.7.0.0/24 near");
    // A link that stays is named, with a command that removes it.
    let said = rig.ok("dpkg -P trunkline 2>&1");
    assert!(said.contains("host access to network near"), "{said}");
    rig.ok(said.lines().find_map(|line| line.split_once("run: ")).unwrap().1);
    assert!(!rig.ok("ip link").contains("trunkline"));
    rig.ok("test ! -e /var/lib/trunkline && test ! -e /etc/trunkline && test ! -e /usr/lib/trunkline");
    assert_eq!(rig.ok("find /etc/systemd /var/lib/systemd/deb-systemd-helper-enabled -name 'trunkline*'"), "");
}

#[test]
fn upgrade_leaves_disabled_units_off() {
    let (_switch, host, router) = lan();
    let rig = Rig::installed(&host, &router);
    rig.ok("systemctl disable --now trunkline-dns.service && trunkline install --docker --uninstall");
    assert_eq!(rig.ok("ls /run/docker/plugins"), "");
    rig.ok("dpkg -i /root/trunkline.deb");
    assert_eq!(rig.ok("systemctl show -P ActiveState trunkline-dns.service"), "inactive");
    assert_eq!(rig.ok("ls /run/docker/plugins"), "");
    // `trunkline install` applies its change, and restarts the daemon only if necessary.
    rig.ok("trunkline install --docker");
    assert_eq!(rig.ok("ls /run/docker/plugins").lines().count(), 4);
    let pid = rig.property("MainPID");
    rig.ok("trunkline install --docker");
    assert_eq!(rig.property("MainPID"), pid);
}

#[test]
fn upgrade_enables_units_that_were_previously_opt_in() {
    let (_switch, host, router) = lan();
    let rig = Rig::installed(&host, &router);
    // Earlier packages shipped these units without enabling them or registering them with deb-systemd-helper.
    rig.ok("cd /usr/lib/systemd/system && units=$(ls trunkline-dns.service trunkline-docker-*) && \
            systemctl disable --now $units && DPKG_MAINTSCRIPT_PACKAGE=trunkline deb-systemd-helper purge $units");
    rig.ok("systemctl restart trunkline.service docker.service");
    let docker_pid = rig.ok("systemctl show -P MainPID docker");
    rig.ok("dpkg -i /root/trunkline.deb");
    rig.ok("systemctl is-active trunkline-dns.service");
    rig.ok("docker network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 --subnet 10.7.0.0/24 a");
    assert_eq!(rig.ok("systemctl show -P MainPID docker"), docker_pid);
    let warnings = rig.ok("dpkg -r trunkline 2>&1");
    assert!(warnings.lines().any(|line| line.contains("Docker networks") && line.ends_with(": a")), "{warnings}");
}

/// Whoever asks while no daemon runs starts one; no request is lost meanwhile.
#[test]
fn its_sockets_start_it() {
    let (_switch, host, router) = lan();
    let rig = Rig::installed(&host, &router);
    rig.lan();
    rig.ok("systemctl stop trunkline.service");
    assert_eq!(rig.ok("systemctl is-active trunkline.socket"), "active");
    assert!(rig.machine.ok("systemctl is-active trunkline.service").is_err());
    rig.ping();
    assert!(rig.ok("trunkline network ls").contains("mcv"));
    assert_eq!(rig.ok("systemctl is-active trunkline.service"), "active");
    assert_eq!(rig.ok("stat -c '%a %U:%G' /run/trunkline/trunkline.sock"), "660 root:root");
    assert_eq!(rig.ok("stat -c %a /run/trunkline /run/trunkline/public.sock"), "711\n666");
    assert!(rig.ok("setpriv --reuid 12345 --clear-groups trunkline network ls").contains("mcv"));
    // A daemon that dies comes back by itself.
    rig.ok("systemctl kill -s KILL trunkline.service");
    assert!(rig.ok("trunkline ps").contains("web"));
    rig.ping();
    assert_eq!(rig.ok("trunkline check --format json"), "[]");
}

/// The name server has a user without rights. Its sockets come from the daemon, and outlive its own restart while there
/// is none.
#[test]
fn its_name_server() {
    let (_switch, host, router) = lan();
    let rig = Rig::installed(&host, &router);
    rig.ok("trunkline network create --subnet 192.168.1.0/24 -o parent=eth0 -o dns=true lan");
    rig.ok("trunkline run -d --name web --net lan --ip 192.168.1.20 -- sleep 100000");
    let processes: serde_json::Value = serde_json::from_str(&rig.ok("trunkline ps --format json")).unwrap();
    let pid = processes[0]["pid"].to_string();
    let ask = format!("nsenter --net --mount --root --target {pid} getent ahostsv4 web.lan");
    until!(rig.machine.ok(&ask).is_ok_and(|found| found.starts_with("192.168.1.20 ")));
    let process = "/proc/$(systemctl show trunkline-dns.service -P MainPID)";
    assert_eq!(rig.ok(&format!("stat -c %U {process}")), "trunkline-dns");
    assert!(rig.ok(&format!("grep CapBnd {process}/status")).ends_with("\t0000000000000000"));
    rig.ok("systemctl stop trunkline.socket trunkline-public.socket trunkline.service");
    rig.ok("systemctl restart trunkline-dns.service");
    assert!(rig.ok(&ask).starts_with("192.168.1.20 "));
    assert!(rig.machine.ok("systemctl is-active trunkline.service").is_err());
}

/// The host itself asks for containers by systemd-resolved, set up as `man trunkline-dns` says.
#[test]
fn the_hosts_resolver_asks_its_name_server() {
    let (_switch, host, router) = lan();
    // getent asks for IPv4 addresses where the host has one itself (AI_ADDRCONFIG).
    host.add_address("eth0", "192.168.1.5/24").unwrap();
    let rig = Rig::installed(&host, &router);
    rig.ok("echo 'dns_listen = [\"127.0.0.1:5300\"]' >> /etc/trunkline/trunkline.toml");
    rig.ok("systemctl restart trunkline.service");
    rig.ok("mkdir -p /etc/systemd/resolved.conf.d");
    rig.ok("printf '[Resolve]\nDNS=127.0.0.1:5300\nDomains=~internal\n' > /etc/systemd/resolved.conf.d/trunkline.conf");
    rig.ok("systemctl restart systemd-resolved");
    rig.ok("ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf");
    rig.ok("trunkline network create --subnet 192.168.1.0/24 -o parent=eth0 -o dns=true lan");
    rig.ok("trunkline run -d --name web --net lan --ip 192.168.1.20 -- sleep 100000");
    let asked = "getent ahostsv4 web.lan.internal";
    until!(rig.machine.ok(asked).is_ok_and(|found| found.starts_with("192.168.1.20 ")));
}

/// Docker's plugins have sockets of their own, which start the daemon, too.
#[test]
fn its_sockets_for_docker() {
    let (_switch, host, router) = lan();
    let rig = Rig::installed(&host, &router);
    let ask = |plugin: &str| {
        let socket = rig.machine.here(&format!("/run/docker/plugins/{plugin}.sock")).display().to_string();
        host.run("curl", ["-sS", "-X", "POST", "--unix-socket", &socket, "http://plugin/Plugin.Activate"])
            .unwrap()
            .stdout
    };
    rig.ok("systemctl stop trunkline.service");
    assert!(ask("trunkline").contains("IpamDriver"));
    for driver in ["trunkline-macvlan", "trunkline-ipvlan", "trunkline-overlay"] {
        assert!(ask(driver).contains("NetworkDriver"), "{driver}");
    }
    rig.lan();
    // An upgrade leaves all sockets as they are.
    rig.ok("dpkg -i /root/trunkline.deb");
    assert!(ask("trunkline-overlay").contains("NetworkDriver"));
    assert_eq!(rig.ok("systemctl is-active 'trunkline*'").lines().filter(|line| *line == "active").count(), 8);
}

/// dockerd asks its plugins when it starts. Until they answer, no container of the host starts.
#[test]
fn a_daemon_that_cannot_start_says_so() {
    let (_switch, host, router) = lan();
    let rig = Rig::installed(&host, &router);
    rig.lan();
    rig.ok("cp /etc/trunkline/trunkline.toml /root && echo 'metrcs = \"x\"' >> /etc/trunkline/trunkline.toml");
    assert!(rig.machine.ok("systemctl restart trunkline.service").is_err());
    let status = rig.machine.ok("trunkline status").unwrap_err().to_string();
    assert!(status.contains("the daemon failed to start") && status.contains("metrcs"), "{status}");
    let socket = rig.machine.here("/run/docker/plugins/trunkline-macvlan.sock").display().to_string();
    let asked = ["-sS", "-X", "POST", "--unix-socket", &socket, "http://plugin/Plugin.Activate"];
    let answer = host.run("curl", asked).unwrap().stdout;
    assert!(answer.contains("\"Err\":\"the daemon failed to start") && answer.contains("metrcs"), "{answer}");
    rig.ping();
    // It is tried again and again: who has mended the file need do no more.
    rig.ok("cp /root/trunkline.toml /etc/trunkline");
    lab::until("the daemon is back", || rig.machine.ok("trunkline ps").is_ok_and(|running| running.contains("web")));
}

/// The unit leaves the daemon the machine's mounts, and takes from it what it does not need.
#[test]
fn its_unit_is_sound() {
    let (_switch, host, router) = lan();
    let rig = Rig::installed(&host, &router);
    rig.ok("systemd-analyze verify --man=no /usr/lib/systemd/system/trunkline*.service \
         /usr/lib/systemd/system/trunkline*.socket");
    let pid = rig.property("MainPID");
    let namespace = |pid: &str| rig.ok(&format!("readlink /proc/{pid}/ns/mnt"));
    assert_eq!(namespace(&pid), namespace("1"));
    let status = rig.ok(&format!("cat /proc/{pid}/status"));
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned();
    // CAP_CHOWN 0, DAC_READ_SEARCH 2, NET_BIND_SERVICE 10, NET_BROADCAST 11, NET_ADMIN 12, NET_RAW 13, SYS_PTRACE 19,
    // SYS_ADMIN 21.
    let wanted = [0, 2, 10, 11, 12, 13, 19, 21].iter().fold(0u64, |set, bit| set | 1 << bit);
    for set in ["CapBnd:", "CapPrm:", "CapEff:"] {
        assert_eq!(u64::from_str_radix(&field(set), 16).unwrap(), wanted, "{set}");
    }
    assert_eq!((field("NoNewPrivs:").as_str(), field("Seccomp:").as_str()), ("1", "2"));
    // Overlays' namespaces, NAT, ipvlan's and macvlan's settings: all within these limits.
    host.add_address("eth0", "192.168.56.1/24").unwrap();
    rig.ok("echo 'advertise = \"eth0\"' >> /etc/trunkline/trunkline.toml && systemctl restart trunkline.service");
    rig.ok("trunkline network create -d overlay --subnet 10.7.0.0/24 ov");
    rig.ok("trunkline run -d --name a --net ov -- sleep 100000");
    rig.ok("trunkline run --rm --net ov -- ping -c 1 10.7.0.2");
    rig.lan();
    rig.ok("ip netns add blue && trunkline network connect mcv /run/netns/blue");
    rig.ok("ip netns exec blue ping -c 1 192.168.1.20");
    assert_eq!(rig.ok("trunkline check --format json"), "[]");
    let exposure = rig.ok("systemd-analyze security --no-pager trunkline.service | tail -n 1");
    assert!(exposure.contains("MEDIUM") || exposure.contains("OK"), "{exposure}");
}
