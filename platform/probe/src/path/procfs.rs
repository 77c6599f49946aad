//! Reads sysctls, counters and sockets of the calling thread's namespace from `/proc`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

use explain::Protocol;
use explain::observation::Link;

/// The counters that mean that the kernel discarded a packet, besides those of IPsec.
const DROP_COUNTERS: [&str; 14] = [
    "IpInHdrErrors",
    "Ip6InHdrErrors",
    "IpInDiscards",
    "Ip6InDiscards",
    "IpExtInCsumErrors",
    "IcmpInCsumErrors",
    "TcpInCsumErrors",
    "UdpInCsumErrors",
    "Udp6InCsumErrors",
    "UdpRcvbufErrors",
    "Udp6RcvbufErrors",
    "TcpExtListenOverflows",
    "TcpExtTCPMD5NotFound",
    "TcpExtTCPMinTTLDrop",
];

/// The most sockets to report.
const MAX_LISTENERS: usize = 2048;

/// The position of the inode in a line of `tcp` or `udp`.
const INODE_COLUMN: usize = 9;

fn net(file: &str) -> String {
    format!("/proc/thread-self/net/{file}")
}

/// Reads a numeric sysctl under `net`. One that does not exist counts as 0.
pub(crate) fn sysctl(key: &str) -> u64 {
    fs::read_to_string(format!("/proc/sys/net/{key}")).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

pub(crate) fn read_sysctls(link: &mut Link) {
    let own = |key| sysctl(&format!("ipv4/conf/{}/{key}", link.name));
    // The kernel uses the higher of the two values (Documentation/networking/ip-sysctl.rst).
    let effective = |key| own(key).max(sysctl(&format!("ipv4/conf/all/{key}"))) as u8;
    let forwards_ipv4 = own("forwarding") != 0;
    let forwards_all_ipv6 = sysctl("ipv6/conf/all/forwarding") != 0;
    let forces_ipv6 = sysctl(&format!("ipv6/conf/{}/force_forwarding", link.name)) != 0;

    link.forwarding = [forwards_ipv4, forwards_all_ipv6 || forces_ipv6];
    link.rp_filter = effective("rp_filter");
    link.arp_ignore = effective("arp_ignore");
}

pub(crate) fn is_conntrack_full() -> bool {
    let count = sysctl("netfilter/nf_conntrack_count");
    let max = sysctl("netfilter/nf_conntrack_max");
    max > 0 && count >= max
}

pub(crate) fn drop_counters() -> BTreeMap<String, u64> {
    let read = |file| fs::read_to_string(net(file)).unwrap_or_default();
    let mut all = parse_tables(&(read("snmp") + &read("netstat")));
    for line in (read("snmp6") + &read("xfrm_stat")).lines() {
        if let Some((name, value)) = line.split_once(char::is_whitespace)
            && let Ok(value) = value.trim().parse()
        {
            all.insert(name.to_owned(), value);
        }
    }

    all.retain(|name, _| name.starts_with("Xfrm") || DROP_COUNTERS.contains(&name.as_str()));
    all
}

/// Parses pairs of lines, such as `Udp: NoPorts InErrors` and `Udp: 1 0`.
fn parse_tables(text: &str) -> BTreeMap<String, u64> {
    let lines = text.lines().collect::<Vec<_>>();
    let mut all = BTreeMap::new();
    for [names, values] in lines.as_chunks().0 {
        let Some((group, names)) = names.split_once(':') else { continue };
        let pairs = names.split_whitespace().zip(values.split_whitespace().skip(1));
        for (name, value) in pairs {
            if let Ok(value) = value.parse() {
                all.insert(format!("{group}{name}"), value);
            }
        }
    }
    all
}

/// Lists the addresses of the listening TCP sockets, or of the unconnected UDP sockets.
pub(crate) fn listeners(protocol: Protocol) -> Vec<SocketAddr> {
    let mut all: Vec<SocketAddr> = sockets(protocol).into_iter().map(|(address, _)| address).collect();
    all.sort();
    all.dedup();
    all
}

/// Works like [`listeners`], but returns each socket with its inode.
pub(crate) fn sockets(protocol: Protocol) -> Vec<(SocketAddr, u64)> {
    let files = match protocol {
        Protocol::Tcp => ["tcp", "tcp6"],
        Protocol::Udp => ["udp", "udp6"],
        Protocol::Icmp => return Vec::new(),
    };

    let mut all = Vec::new();
    for name in files {
        let Ok(file) = File::open(net(name)) else { continue };
        let sockets = BufReader::new(file)
            .lines()
            .skip(1)
            .map_while(Result::ok)
            .map(|line| Some((parse_listener(&line)?, line.split_whitespace().nth(INODE_COLUMN)?.parse().ok()?)));
        if protocol == Protocol::Tcp {
            // Listening TCP sockets come first, so a server's many connections need not be read.
            all.extend(sockets.map_while(|listener| listener).take(MAX_LISTENERS));
        } else {
            all.extend(sockets.flatten().take(MAX_LISTENERS));
        }
    }
    all
}

/// Returns whether there is a TCP connection, or a request for one, with these addresses.
pub(crate) fn has_connection(local: SocketAddr, remote: SocketAddr) -> bool {
    let canonical = |field| kernel::parse_proc_socket(field).map(|it| (it.ip().to_canonical(), it.port()));
    let wanted = [local, remote].map(|socket| Some((socket.ip(), socket.port())));
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(net(name)).unwrap_or_default());
    let mut lines = tables.iter().flat_map(|table| table.lines());
    lines.any(|line| line.split_whitespace().skip(1).take(2).map(canonical).eq(wanted))
}

/// Returns a socket's local address if it has no remote one.
fn parse_listener(line: &str) -> Option<SocketAddr> {
    let mut fields = line.split_whitespace().skip(1);
    let local = fields.next()?;
    let remote = fields.next()?;
    if !remote.ends_with(":0000") {
        return None;
    }
    kernel::parse_proc_socket(local)
}

/// Lists the indexes of the interfaces that have joined a multicast group.
pub(crate) fn joined(group: IpAddr) -> Vec<u32> {
    let file = if group.is_ipv4() { "igmp" } else { "igmp6" };
    parse_joined(&fs::read_to_string(net(file)).unwrap_or_default(), group)
}

/// Parses `igmp`, where indented groups follow their interface, or `igmp6`, where each line has both.
fn parse_joined(text: &str, group: IpAddr) -> Vec<u32> {
    let (wanted, column) = match group {
        IpAddr::V4(group) => (format!("{:08X}", u32::from_ne_bytes(group.octets())), 0),
        IpAddr::V6(group) => (format!("{:032x}", group.to_bits()), 2),
    };

    let mut link = None;
    let mut joined = Vec::new();
    for line in text.lines() {
        if !line.starts_with('\t') {
            link = line.split_whitespace().next().and_then(|index| index.parse().ok());
        }
        if let Some(link) = link
            && line.split_whitespace().nth(column) == Some(&wanted)
        {
            joined.push(link);
        }
    }
    joined
}

/// Lists the IDs of all processes, in ascending order.
pub(crate) fn processes() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().filter_map(Result::ok);
    entries.filter_map(|entry| entry.file_name().to_string_lossy().parse().ok())
}

/// Returns whether a process is in the network namespace with this inode.
pub(crate) fn is_in(pid: u32, inode: u64) -> bool {
    rustix::fs::stat(format!("/proc/{pid}/ns/net")).is_ok_and(|stat| stat.st_ino == inode)
}

/// Returns the one of `pids` that has started first. IDs wrap around, so that need not be the lowest.
pub(crate) fn oldest(pids: impl Iterator<Item = u32>) -> Option<u32> {
    let (_, pid) = pids.filter_map(|pid| Some((start_time(pid)?, pid))).min()?;
    Some(pid)
}

/// Reads field 22 of proc_pid_stat(5). The fields from 3 on follow the name, which can contain any character.
fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_whitespace().nth(22 - 3)?.parse().ok()
}

/// Lists the ports that `docker-proxy` serves in the namespace with this inode, each with the container's address.
pub(crate) fn docker_proxies(protocol: Protocol, inode: u64) -> Vec<(u16, SocketAddr)> {
    processes()
        .filter(|pid| is_root_process(*pid, "docker-proxy") && is_in(*pid, inode))
        .filter_map(|pid| proxied_port(pid, protocol))
        .collect()
}

/// Checks a process's name and also its owner, because any user can give a process this name.
pub(crate) fn is_root_process(pid: u32, program: &str) -> bool {
    fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim_ascii_end() == program.as_bytes())
        && rustix::fs::stat(format!("/proc/{pid}")).is_ok_and(|stat| stat.st_uid == 0)
}

/// Reads the host port and the container's address from the command line of a `docker-proxy` for `protocol`.
fn proxied_port(pid: u32, protocol: Protocol) -> Option<(u16, SocketAddr)> {
    let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let value = |flag| line.split('\0').skip_while(|word| *word != flag).nth(1);
    let proxied_protocol = value("-proto")?;
    if !proxied_protocol.eq_ignore_ascii_case(&protocol.to_string()) {
        return None;
    }

    let host_port = value("-host-port")?.parse().ok()?;
    let container_ip = value("-container-ip")?.parse().ok()?;
    let container_port = value("-container-port")?.parse().ok()?;
    Some((host_port, SocketAddr::new(container_ip, container_port)))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn oldest_process_is_found_in_any_order() {
        let own = std::process::id();
        // Start times count in ticks of 10 ms.
        std::thread::sleep(std::time::Duration::from_millis(30));
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let found = oldest([u32::MAX, child.id(), own].into_iter());
        let is_later = start_time(child.id()) > start_time(own);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((found, is_later), (Some(own), true));
    }

    #[test]
    fn listeners_exclude_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let found = listeners(Protocol::Tcp);
        assert!(found.contains(&listener.local_addr().unwrap()));
        assert!(!found.contains(&client.local_addr().unwrap()));
    }

    #[test]
    fn groups_are_attributed_to_their_interface() {
        let group = u32::from_ne_bytes([239, 1, 1, 1]);
        let igmp = format!("Idx\tDevice\n1\tlo : 1 V3\n\t\t\t\t010000E0 1\n7\teth0 : 2 V3\n\t\t\t\t{group:08X} 1\n");
        assert_eq!(parse_joined(&igmp, [239, 1, 1, 1].into()), [7]);
        let igmp6 = "1    lo   ff020000000000000000000000000001 1\n7    eth0 ff050000000000000000000000000009 1\n";
        assert_eq!(parse_joined(igmp6, "ff05::9".parse().unwrap()), [7]);
    }

    #[test]
    fn counters_are_named_as_in_nstat() {
        let counters = parse_tables("Tcp: MaxConn InCsumErrors\nTcp: -1 7\n");
        assert_eq!(counters, BTreeMap::from([("TcpInCsumErrors".into(), 7)]));
    }
}
