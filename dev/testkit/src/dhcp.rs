//! Runs real DHCP servers (dnsmasq, Kea, ISC dhcpd and udhcpd) and a router advertisement daemon (radvd).

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{Error, Host, Process};

const RESERVATIONS: &str = "reservations";

/// A DHCP server on a test host. It is killed when dropped.
pub struct DhcpServer {
    process: Process,
    directory: TempDir,
}

impl DhcpServer {
    /// Starts dnsmasq without DNS. `range` includes the lease time: `192.168.1.100,192.168.1.110,2m`.
    ///
    /// Unless `extra` changes the defaults, it is not authoritative, and pings an address for 3 s before offering it.
    pub fn dnsmasq(host: &Host, range: &str, extra: &[&str]) -> Result<Self, Error> {
        Self::start_dnsmasq(host, |directory| {
            let leases = format!("--dhcp-leasefile={}", leases(directory).display());
            let given = ["--port=0"].iter().chain(extra).map(|argument| (*argument).to_owned());
            Ok(given.chain([leases, format!("--dhcp-range={range}")]).collect())
        })
    }

    /// Starts dnsmasq like a home router, which also serves DNS.
    pub fn dnsmasq_with_defaults(host: &Host, range: &str) -> Result<Self, Error> {
        Self::dnsmasq_with_ranges(host, &[range])
    }

    /// Starts dnsmasq like [`Self::dnsmasq_with_defaults`]. Each interface serves the range that is in its subnet.
    pub(crate) fn dnsmasq_with_ranges(host: &Host, ranges: &[&str]) -> Result<Self, Error> {
        Self::start_dnsmasq(host, |directory| {
            let leases = format!("--dhcp-leasefile={}", leases(directory).display());
            Ok(ranges.iter().map(|range| format!("--dhcp-range={range}")).chain([leases]).collect())
        })
    }

    /// Starts dnsmasq as a router that resolves its clients' names, and all names in `example.com` to 192.0.2.1.
    pub fn dnsmasq_with_names(host: &Host, range: &str) -> Result<Self, Error> {
        Self::start_dnsmasq(host, |directory| {
            let leases = format!("--dhcp-leasefile={}", leases(directory).display());
            let fixed = "--no-resolv --no-ping --address=/example.com/192.0.2.1";
            Ok(fixed.split(' ').map(str::to_owned).chain([leases, format!("--dhcp-range={range}")]).collect())
        })
    }

    /// Starts dnsmasq as an authoritative router that advertises itself on `eth0`, and resolves its clients' names in
    /// `home.arpa` and all names in `example.com` to 192.0.2.1. `flags` must define its ranges.
    pub fn home_router(host: &Host, flags: &[&str]) -> Result<Self, Error> {
        Self::start_dnsmasq(host, |directory| {
            let reservations = directory.join(RESERVATIONS);
            fs::write(&reservations, "").map_err(Error::io("write dnsmasq's reservations"))?;
            let files = [
                format!("--dhcp-leasefile={}", leases(directory).display()),
                format!("--dhcp-hostsfile={}", reservations.display()),
            ];
            let fixed = "--dhcp-authoritative --no-ping --enable-ra --ra-param=eth0,10 --no-resolv --no-hosts \
                         --domain=home.arpa --local=/#/ --address=/example.com/192.0.2.1";
            Ok(fixed.split(' ').chain(flags.iter().copied()).map(str::to_owned).chain(files).collect())
        })
    }

    /// Replaces the reservations of a [`Self::home_router`], which are lines of the form `MAC,ADDRESS`.
    pub fn set_reservations(&self, lines: &str) -> Result<(), Error> {
        fs::write(self.directory.path().join(RESERVATIONS), lines)
            .map_err(Error::io("write dnsmasq's reservations"))?;
        self.process.signal(Signal::HUP)
    }

    /// Starts dnsmasq as a DHCP relay (RFC 1542) from the local address `from` to the server at `to`.
    pub fn relay(host: &Host, from: &str, to: &str) -> Result<Self, Error> {
        Self::start_dnsmasq(host, |_| {
            let relay = format!("--dhcp-relay={from},{to}");
            Ok(vec!["--port=0".to_owned(), relay])
        })
    }

    /// Starts Kea on `eth0` with a lease time of `seconds`. `subnets` is the JSON value of its `subnet4` setting.
    pub fn kea(host: &Host, seconds: u32, subnets: &str) -> Result<Self, Error> {
        Self::start(host, "kea-dhcp4", |directory| {
            let file = directory.join("kea.json");
            let leases = leases(directory);
            let configuration = format!(
                r#"{{ "Dhcp4": {{
                    "interfaces-config": {{ "interfaces": ["eth0"] }},
                    "lease-database": {{ "type": "memfile", "name": "{}", "lfc-interval": 0 }},
                    "valid-lifetime": {seconds}, "authoritative": true, "subnet4": {subnets}
                }} }}"#,
                leases.display()
            );
            fs::write(&file, configuration).map_err(Error::io("write Kea's configuration"))?;
            Ok(vec!["-c".into(), file.display().to_string()])
        })
    }

    /// Starts ISC dhcpd for 192.168.1.100 to .199 with a lease time of `seconds`. By default, it is not authoritative.
    pub fn isc(host: &Host, seconds: u32) -> Result<Self, Error> {
        Self::start(host, "dhcpd", |directory| {
            let file = directory.join("dhcpd.conf");
            let leases = leases(directory);
            let subnet = "subnet 192.168.1.0 netmask 255.255.255.0 { range 192.168.1.100 192.168.1.199; }";
            let configuration =
                format!("min-lease-time 1; default-lease-time {seconds}; option routers 192.168.1.1; {subnet}");
            let written = fs::write(&file, configuration).and_then(|()| fs::write(&leases, ""));
            written.map_err(Error::io("write dhcpd's configuration"))?;
            let file = file.display().to_string();
            let leases = leases.display().to_string();
            Ok(["-d", "--no-pid", "-cf", &file, "-lf", &leases, "eth0"].map(str::to_owned).into())
        })
    }

    /// Starts BusyBox udhcpd like [`Self::isc`]. By default, it sends no subnet mask.
    pub fn udhcpd(host: &Host, seconds: u32) -> Result<Self, Error> {
        Self::start(host, "busybox", |directory| {
            let file = directory.join("udhcpd.conf");
            let at = directory.display();
            let configuration = format!(
                "start 192.168.1.100\nend 192.168.1.199\noption router 192.168.1.1\noption lease {seconds}\n\
                 lease_file {at}/leases\npidfile {at}/pid\n"
            );
            fs::write(&file, configuration).map_err(Error::io("write udhcpd's configuration"))?;
            Ok(vec!["udhcpd".into(), "-f".into(), file.display().to_string()])
        })
    }

    /// Starts Kea for DHCPv6 on `eth0`. `subnets` is the JSON value of its `subnet6` setting. Kea retries binding until
    /// the link-local address is usable.
    pub fn kea6(host: &Host, seconds: u32, subnets: &str) -> Result<Self, Error> {
        Self::start_on(host, "kea-dhcp6", ("udp6", 547), |directory| {
            let file = directory.join("kea.json");
            let leases = leases(directory);
            let configuration = format!(
                r#"{{ "Dhcp6": {{
                    "interfaces-config": {{
                        "interfaces": ["eth0"],
                        "service-sockets-max-retries": 50, "service-sockets-retry-wait-time": 200
                    }},
                    "lease-database": {{ "type": "memfile", "name": "{}", "lfc-interval": 0 }},
                    "server-id": {{ "type": "LL", "persist": false }},
                    "valid-lifetime": {seconds}, "preferred-lifetime": {seconds}, "subnet6": {subnets}
                }} }}"#,
                leases.display()
            );
            fs::write(&file, configuration).map_err(Error::io("write Kea's configuration"))?;
            Ok(vec!["-c".into(), file.display().to_string()])
        })
    }

    /// Starts radvd on `eth0` with the Managed flag set, which directs clients to DHCPv6. It also advertises routes to
    /// fd11::/64, fd12::/64 and fd13::/64, as Thread border routers do, and to 2000::/3.
    pub fn radvd(host: &Host) -> Result<Self, Error> {
        let routes = ["fd11::/64", "fd12::/64", "fd13::/64", "2000::/3"].map(|to| format!("route {to} {{}};")).concat();
        Self::start_radvd(host, &format!("AdvManagedFlag on; {routes}"))
    }

    /// Starts radvd on `eth0` with a `prefix` from which clients take their own addresses (SLAAC).
    pub fn radvd_with_prefix(host: &Host, prefix: &str) -> Result<Self, Error> {
        Self::start_radvd(host, &format!("prefix {prefix} {{}};"))
    }

    fn start_radvd(host: &Host, contents: &str) -> Result<Self, Error> {
        host.run("sysctl", ["-qw", "net.ipv6.conf.all.forwarding=1"])?;
        let directory = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        let file = directory.path().join("radvd.conf");
        let pid = directory.path().join("pid");
        let settings = "AdvSendAdvert on; MinRtrAdvInterval 3; MaxRtrAdvInterval 4;";
        let configuration = format!("interface eth0 {{ {settings} {contents} }};\n");
        fs::write(&file, configuration).map_err(Error::io("write radvd's configuration"))?;
        let arguments = ["-n", "-m", "stderr", "-C", &file.display().to_string(), "-p", &pid.display().to_string()];
        Ok(Self { process: Process::spawn(host, host.command("radvd", arguments))?, directory })
    }

    fn start_dnsmasq(host: &Host, arguments: impl FnOnce(&Path) -> Result<Vec<String>, Error>) -> Result<Self, Error> {
        // A change of user or group would cancel the signal that ends the server with this process (prctl(2)).
        let fixed = ["-k", "--log-facility=-", "--user=root", "--group=root"].map(str::to_owned);
        let mut server =
            Self::start(host, "dnsmasq", |directory| Ok(fixed.into_iter().chain(arguments(directory)?).collect()))?;
        // dnsmasq opens its port before it has checked all of its settings.
        server.process.wait_until(|process| process.log().contains("started, version"))?;
        Ok(server)
    }

    fn start(
        host: &Host,
        program: &str,
        arguments: impl FnOnce(&Path) -> Result<Vec<String>, Error>,
    ) -> Result<Self, Error> {
        Self::start_on(host, program, ("udp", 67), arguments)
    }

    /// Starts a server and waits until /proc/net lists its port. Probing with bind(2) could take the port just when the
    /// server needs it.
    fn start_on(
        host: &Host,
        program: &str,
        (protocol, port): (&str, u16),
        arguments: impl FnOnce(&Path) -> Result<Vec<String>, Error>,
    ) -> Result<Self, Error> {
        let directory = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        let mut command = host.command(program, arguments(directory.path())?);
        // Kea 2.6.3 and later reject lease files outside the data directory.
        command.envs(["KEA_PIDFILE_DIR", "KEA_LOCKFILE_DIR", "KEA_DHCP_DATA_DIR"].map(|name| (name, directory.path())));
        let mut server = Self { process: Process::spawn(host, command)?, directory };
        let file = format!("/proc/thread-self/net/{protocol}");
        let is_taken = || fs::read_to_string(&file).is_ok_and(|sockets| sockets.contains(&format!(":{port:04X} ")));
        server.process.wait_until(|_| host.enter(is_taken).unwrap_or(false))?;
        Ok(server)
    }

    /// Returns the contents of the server's lease file, one lease per line.
    pub fn leases(&self) -> String {
        fs::read_to_string(leases(self.directory.path())).unwrap_or_default()
    }
}

fn leases(directory: &Path) -> std::path::PathBuf {
    directory.join("leases")
}
