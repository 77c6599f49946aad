//! A LAN with a router, and the hosts and containers on it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

use tempfile::TempDir;
use testkit::{DhcpServer, Host, Sandbox};

use crate::Error;

/// A name that only the router's DNS server knows.
pub(super) const PUBLIC_NAME: &str = "www.example.com";

/// Turns off br_netfilter in a namespace. It is on in each new one if the kernel has it, and Docker loads it for Swarm.
pub(super) const NO_BRIDGE_FILTER: &str =
    "for file in /proc/sys/net/bridge/bridge-nf-call-*; do [ ! -e $file ] || echo 0 >$file; done";

/// The LAN 192.168.56.0/24.
pub(super) struct Lab {
    _dns: DhcpServer,
    router: Host,
    directory: TempDir,
}

impl Lab {
    /// Creates a LAN whose router resolves [`PUBLIC_NAME`].
    pub(super) fn new() -> Result<Self, Error> {
        Self::with_router(DhcpServer::dnsmasq_with_names)
    }

    /// Creates a LAN whose router runs dnsmasq with its defaults, so that it pings each address before it offers it.
    pub(super) fn with_default_router() -> Result<Self, Error> {
        Self::with_router(|router, range| DhcpServer::dnsmasq(router, range, &[]))
    }

    fn with_router(start: fn(&Host, &str) -> Result<DhcpServer, testkit::Error>) -> Result<Self, Error> {
        let router = Host::new("router")?;
        // Its bridge stands for a switch.
        shell(&router, NO_BRIDGE_FILTER)?;
        shell(&router, "ip link add eth0 up address 02:00:00:00:00:01 type bridge")?;
        router.add_address("eth0", "192.168.56.1/24")?;

        let dns = start(&router, "192.168.56.100,192.168.56.199")?;
        let directory = TempDir::with_prefix("trunkline-bench-").map_err(Error::io("create a temporary directory"))?;
        Ok(Self { _dns: dns, router, directory })
    }

    /// Adds a host whose `eth0` has the [`address`] that ends with `last`.
    pub(super) fn host(&self, last: u8) -> Result<Host, Error> {
        let host = Host::new(&format!("host{last}"))?;
        host.wire("eth0", &self.router, host.name())?;
        shell(&self.router, &format!("ip link set {} master eth0", host.name()))?;

        host.add_address("eth0", &format!("{}/24", address(last)))?;
        host.add_route("0.0.0.0/0", "192.168.56.1")?;
        host.configure("resolv.conf", "nameserver 192.168.56.1")?;
        Ok(host)
    }

    /// Returns the path of a temporary file that all hosts can use.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a temporary file and returns its path.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<String, Error> {
        fs::write(self.path(name), text).map_err(Error::io(format!("write {name}")))?;
        Ok(self.path(name).display().to_string())
    }
}

/// A running container.
pub(super) struct Container {
    pub(super) netns: Sandbox,
    /// The first server in its resolv.conf.
    pub(super) resolver: IpAddr,
}

impl Container {
    /// Opens the container that has the process `pid`.
    pub(super) fn of(pid: &str) -> Result<Self, Error> {
        let path = format!("/proc/{pid}/root/etc/resolv.conf");
        let text = fs::read_to_string(&path).map_err(Error::io(format!("read {path}")))?;
        let Some(resolver) = text.lines().find_map(|line| line.strip_prefix("nameserver ")?.parse().ok()) else {
            return Err(Error::Other(format!("{path} has no DNS server")));
        };

        Ok(Self { netns: Sandbox::open(Path::new(&format!("/proc/{pid}/ns/net")))?, resolver })
    }
}

/// Returns an address on the LAN.
pub(super) fn address(last: u8) -> IpAddr {
    [192, 168, 56, last].into()
}

/// Runs a script in which every command must succeed.
pub(super) fn shell(host: &Host, script: &str) -> Result<(), Error> {
    host.run("sh", ["-ec", script])?;
    Ok(())
}

/// Returns the Debian root file system that has the container runtimes and the alternatives to Trunkline.
pub(super) fn runtimes() -> Result<PathBuf, Error> {
    let variable = testkit::RUNTIMES_ROOTFS_ENV;
    let Some(root) = env::var_os(variable) else {
        return Err(Error::Other(format!("{variable} is not set; hint: run `cargo xtask bench compare`")));
    };
    Ok(root.into())
}

/// Lists the machine and the versions of the alternatives, in Markdown.
pub(super) fn versions() -> Result<String, Error> {
    const SCRIPT: &str = r#"
        format='${Package} ${source:Upstream-Version}, '
        installed=$(dpkg-query --admindir var/lib/dpkg --show --showformat "$format" \
            docker.io podman netavark passt containernetworking-plugins)
        if [ -n "${TRUNKLINE_LAB_DOCKERD-}" ]; then
            given=$($TRUNKLINE_LAB_DOCKERD --version | cut -d ' ' -f 3)
            installed=$(echo "$installed" | sed "s/docker.io [^,]*,/dockerd $given/")
        fi
        aardvark=$(dpkg-query --admindir var/lib/dpkg --show --showformat '${Version}' aardvark-dns)
        echo "Measured on $(date -I) with $0 CPUs, Linux $(uname -r | cut -d. -f1,2)," \
            "${installed}and aardvark-dns ${aardvark%-*}." | fmt -w 120"#;

    let cpus = thread::available_parallelism().map_err(Error::io("count the CPUs"))?;
    output(Command::new("sh").args(["-ec", SCRIPT, &cpus.to_string()]).current_dir(runtimes()?))
}

/// Runs a command that must succeed, and returns its output.
pub(super) fn output(command: &mut Command) -> Result<String, Error> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(Error::io(format!("run {program}")))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        return Err(Error::Program { command: program, reason: stdout + &String::from_utf8_lossy(&output.stderr) });
    }
    Ok(stdout)
}
