//! A simulated host and its interfaces.

mod power;

use std::ffi::OsStr;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command};

use ipnet::IpNet;
use model::MacAddr;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use parking_lot::Mutex;

use crate::capture::Capture;
use crate::links::{self, NEW};
use crate::mounts::Mounts;
use crate::namespace::Sandbox;
use crate::netlink::Netlink;
use crate::switch::Cable;
use crate::{Error, Listener, Output, Port, Switch, SwitchPort, command};

/// A simulated host with its own network and mount namespaces.
///
/// It has its own hostname, /etc and state directories, and inherits no setting from this machine. Its DNS server is
/// 192.168.1.1. Loopback is up. IPv6 duplicate address detection and router advertisements are disabled.
pub struct Host {
    name: String,
    namespace: Sandbox,
    mounts: Mounts,
    pub(crate) netlink: Netlink,
    setup: Mutex<Setup>,
}

/// The network cards and the static configuration that a host has again after each boot.
#[derive(Default)]
struct Setup {
    cables: Vec<Cable>,
    /// Pairs of an interface and its address.
    addresses: Vec<(String, IpNet)>,
    /// Pairs of a destination and its gateway.
    routes: Vec<(IpNet, IpAddr)>,
    is_off: bool,
}

impl Host {
    /// Creates a host that has only a loopback interface.
    pub fn new(name: &str) -> Result<Self, Error> {
        let namespace = Sandbox::new()?;
        let netlink = Netlink::open_in(&namespace)?;
        let mounts = Mounts::new(&namespace, name)?;
        let host = Self { name: name.to_owned(), namespace, mounts, netlink, setup: Mutex::default() };
        host.set_defaults()?;
        Ok(host)
    }

    fn set_defaults(&self) -> Result<(), Error> {
        for setting in ["accept_dad", "accept_ra"] {
            self.sysctl(&format!("net/ipv6/conf/default/{setting}"), "0")?;
        }
        self.set_up("lo")
    }

    /// Creates a host whose `eth0` is connected to `switch` and has `address`, such as `192.168.1.2/24`.
    pub fn joined(name: &str, switch: &Switch, address: &str) -> Result<Self, Error> {
        let host = Self::new(name)?;
        host.plug(switch, "eth0", &Port::Plain)?;
        host.add_address("eth0", address)?;
        Ok(host)
    }

    /// Returns the host's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a path to the network namespace that other processes can open, as `trunkline network connect` does.
    pub fn path(&self) -> PathBuf {
        self.namespace.path()
    }

    /// Runs a closure on a new thread in the host's network namespace and returns its result.
    pub fn enter<T: Send>(&self, inside: impl FnOnce() -> T + Send) -> Result<T, Error> {
        self.namespace.enter(inside)
    }

    /// Builds a command that runs on this host. It must be spawned before the host is dropped.
    pub fn command<I: AsRef<OsStr>>(&self, program: &str, arguments: impl IntoIterator<Item = I>) -> Command {
        let mut command = crate::command(program);
        command.args(arguments);
        command::set_namespaces(&mut command, &self.namespace, &self.mounts, self.name.clone());
        command
    }

    /// Runs a command on this host and captures its output. A nonzero exit code is not an error.
    pub fn output<I: AsRef<OsStr>>(
        &self,
        program: &str,
        arguments: impl IntoIterator<Item = I>,
    ) -> Result<Output, Error> {
        command::run(&self.name, self.command(program, arguments))
    }

    /// Runs a command on this host and captures its output. Fails on a nonzero exit code.
    pub fn run<I: AsRef<OsStr>>(&self, program: &str, arguments: impl IntoIterator<Item = I>) -> Result<Output, Error> {
        let output = self.output(program, arguments)?;
        if output.success() {
            return Ok(output);
        }
        let stderr = [output.stdout.trim(), output.stderr.trim()].join(" ").trim().replace('\n', "; ");
        Err(Error::Failed { command: output.command, host: self.name.clone(), status: output.status, stderr })
    }

    /// Spawns a command from [`Self::command`]. The child is killed when this process exits.
    pub fn spawn(&self, command: Command) -> Result<Child, Error> {
        let program = command.get_program().to_string_lossy().into_owned();
        command::spawn(command).map_err(|source| Error::Program { program, host: self.name.clone(), source })
    }

    /// Creates the interface `link`, connects it to a new port of `switch` and brings it up.
    pub fn plug(&self, switch: &Switch, link: &str, port: &Port) -> Result<SwitchPort, Error> {
        let cable = switch.add_cable(link, port)?;
        cable.connect(&self.namespace)?;
        self.set_up(link)?;
        let port = cable.port.clone();
        let mut setup = self.setup.lock();
        setup.cables.retain(|cable| cable.link != link);
        setup.addresses.retain(|(owner, _)| owner != link);
        setup.cables.push(cable);
        Ok(port)
    }

    /// Connects this host to `other` with a veth pair and brings both ends up.
    pub fn wire(&self, link: &str, other: &Self, other_link: &str) -> Result<(), Error> {
        let op = || format!("connect interface {link} on {} to {other_link} on {}", self.name, other.name);
        self.netlink.request(op, links::veth(link, other_link, other.namespace.raw_fd(), None), NEW)?;
        self.set_up(link)?;
        other.set_up(other_link)
    }

    /// Creates a dummy interface and leaves it down.
    pub fn add_dummy(&self, link: &str) -> Result<(), Error> {
        self.netlink.request(|| self.op("add dummy interface", link), links::dummy(link), NEW)
    }

    /// Creates an 802.1Q subinterface on `lower` and leaves it down.
    pub fn add_vlan(&self, lower: &str, link: &str, id: u16) -> Result<(), Error> {
        let lower = self.index(lower)?;
        self.netlink.request(|| self.op("add VLAN interface", link), links::vlan(link, lower, id), NEW)
    }

    /// Brings an interface up.
    pub fn set_up(&self, link: &str) -> Result<(), Error> {
        let index = self.index(link)?;
        self.netlink.request(|| self.op("bring up", link), links::set_state(index, true), 0)
    }

    /// Brings an interface down.
    pub fn set_down(&self, link: &str) -> Result<(), Error> {
        let index = self.index(link)?;
        self.netlink.request(|| self.op("bring down", link), links::set_state(index, false), 0)
    }

    /// Deletes an interface synchronously.
    pub fn delete(&self, link: &str) -> Result<(), Error> {
        let index = self.index(link)?;
        self.netlink.request(|| self.op("delete", link), links::delete(index), 0)
    }

    /// Adds an address with its prefix length (`192.168.1.2/24`).
    pub fn add_address(&self, link: &str, address: &str) -> Result<(), Error> {
        let address = parse(address, "IP address in CIDR notation")?;
        self.apply_address(link, address)?;
        self.setup.lock().addresses.push((link.to_owned(), address));
        Ok(())
    }

    fn apply_address(&self, link: &str, address: IpNet) -> Result<(), Error> {
        let message = links::address(self.index(link)?, address);
        self.netlink.request(|| self.op(&format!("add address {address} to"), link), message, NEW)
    }

    /// Adds a route to `destination`, such as `0.0.0.0/0`, through the gateway `via`.
    pub fn add_route(&self, destination: &str, via: &str) -> Result<(), Error> {
        let destination = parse(destination, "prefix")?;
        let via = parse(via, "address")?;
        self.apply_route(destination, via)?;
        self.setup.lock().routes.push((destination, via));
        Ok(())
    }

    fn apply_route(&self, destination: IpNet, via: IpAddr) -> Result<(), Error> {
        let message = links::route(destination, via);
        self.netlink.request(|| format!("add route {destination} via {via} on {}", self.name), message, NEW)
    }

    /// Enables IPv4 and IPv6 forwarding.
    pub fn forward(&self) -> Result<(), Error> {
        self.sysctl("net/ipv4/ip_forward", "1")?;
        self.sysctl("net/ipv6/conf/all/forwarding", "1")
    }

    /// Sets a sysctl. `key` is a path relative to /proc/sys.
    pub fn sysctl(&self, key: &str, value: &str) -> Result<(), Error> {
        // The kernel resolves /proc/sys/net by the namespace of the thread that opens it.
        self.enter(|| fs::write(format!("/proc/sys/{key}"), value))?
            .map_err(Error::io(format!("set {key} to {value} on {}", self.name)))
    }

    /// Sets `rp_filter` like [`Sandbox::set_rp_filter`].
    pub fn set_rp_filter(&self, mode: u8) -> Result<(), Error> {
        self.namespace.set_rp_filter(mode)
    }

    /// Replaces a file in the host's own /etc with the lines of `text`. It uses rename(2), as DHCP clients do.
    pub fn configure(&self, file: &str, text: &str) -> Result<(), Error> {
        let script = r#"printf '%s\n' "$1" >"/etc/$0.new"; mv "/etc/$0.new" "/etc/$0""#;
        self.run("sh", ["-ec", script, file, text]).map(drop)
    }

    /// Returns the names of all interfaces, except those that kernel modules add to every namespace.
    pub fn links(&self) -> Result<Vec<String>, Error> {
        Ok(crate::own_links(self.netlink.links()?.iter().filter_map(name_of)))
    }

    /// Returns whether the named interface exists.
    pub fn has_link(&self, link: &str) -> Result<bool, Error> {
        Ok(self.netlink.link(link)?.is_some())
    }

    /// Returns the MAC address of an interface.
    pub fn mac(&self, link: &str) -> Result<MacAddr, Error> {
        let found = self.netlink.link(link)?.and_then(|message| mac_of(&message));
        found.ok_or_else(|| self.no_link(link))
    }

    /// Captures the frames that a link sends and receives from now on.
    pub fn capture(&self, link: &str) -> Result<Capture, Error> {
        Capture::start(&self.name, &self.namespace, link, self.index(link)?)
    }

    /// Starts a TCP listener on this host that closes each connection immediately.
    pub fn listen(&self, address: SocketAddr) -> Result<Listener, Error> {
        self.enter(|| Listener::start(address))?.map_err(Error::io(format!("listen on {address} of {}", self.name)))
    }

    fn index(&self, link: &str) -> Result<u32, Error> {
        let found = self.netlink.link(link)?;
        found.map(|message| message.header.index).ok_or_else(|| self.no_link(link))
    }

    fn no_link(&self, link: &str) -> Error {
        Error::NoLink { host: self.name.clone(), link: link.to_owned() }
    }

    fn op(&self, what: &str, link: &str) -> String {
        format!("{what} {link} on {}", self.name)
    }
}

fn parse<T: std::str::FromStr>(text: &str, expected: &'static str) -> Result<T, Error> {
    text.parse().map_err(|_| Error::Syntax { text: text.to_owned(), expected })
}

fn name_of(message: &LinkMessage) -> Option<String> {
    message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.clone()),
        _ => None,
    })
}

fn mac_of(message: &LinkMessage) -> Option<MacAddr> {
    message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok().map(MacAddr),
        _ => None,
    })
}
