//! Reads how a namespace's processes resolve names, and sends DNS queries from it.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use explain::Family;
use explain::query::{DnsResponse, ResolverConfig};
use hickory_proto::op::{Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::BinDecodable;
use kernel::Namespace;
use model::{Installation, ResolvConf};
use rustix::fs::{self, FileType, Mode, OFlags, ResolveFlags};

use crate::path::{DNS_PORT, procfs};

/// The time to wait for each of two attempts.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The most bytes to read from a container's file.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The most servers, domains or addresses to report.
const MAX_ENTRIES: usize = 16;
/// The length of the longest domain name in text form (RFC 1035 section 2.3.4).
const MAX_DOMAIN_BYTES: usize = 253;
/// The address of systemd-resolved.
const RESOLVED_STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

/// Reads resolv.conf, and looks for `name` in the hosts file.
pub(crate) fn config(namespace: &Namespace, name: &str) -> ResolverConfig {
    let is_host = namespace.path().is_none();
    let inode = namespace.inode();
    // A later process, such as the `nft` of a trace, may have entered only the network, and sees the host's files.
    let inside = procfs::processes().filter(|pid| procfs::is_in(*pid, inode));
    let process = if is_host { None } else { procfs::oldest(inside) };

    let resolv_conf = read_etc(namespace, process, "resolv.conf").unwrap_or_default();
    let hosts = read_etc(namespace, process, "hosts").unwrap_or_default();
    let mut config = parse(&resolv_conf, &hosts, name);
    if is_host && config.servers == [RESOLVED_STUB] {
        let uplinks = read_in("/", Path::new("/run/systemd/resolve/resolv.conf")).unwrap_or_default();
        config.behind_stub = parse(&uplinks, "", name).servers;
    }
    config
}

/// Looks up `name` as the host's programs do. Only its C library can, and this program is linked with its own.
pub(crate) fn system_lookup(name: &str) -> io::Result<Vec<IpAddr>> {
    if name.starts_with('-') || Installation::detect(Path::exists) == Installation::Plugin {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let output = kernel::child::output(Command::new("getent").args(["ahosts", name]), &[], super::MAX_WAIT)?;
    // Status 2 means that the name was not found (getent(1)).
    if !matches!(output.status.code(), Some(0 | 2)) {
        return Err(io::ErrorKind::Unsupported.into());
    }

    let text = String::from_utf8_lossy(&output.stdout);
    let addresses: BTreeSet<IpAddr> =
        text.lines().filter_map(|line| line.split([' ', '%']).next()?.parse().ok()).collect();
    Ok(addresses.into_iter().take(MAX_ENTRIES).collect())
}

/// Reads a file in /etc as the namespace's processes see it.
fn read_etc(namespace: &Namespace, process: Option<u32>, file: &str) -> Option<String> {
    let path = Path::new("/etc").join(file);
    if let Some(pid) = process {
        return read_in(&format!("/proc/{pid}/root"), &path);
    }

    // The convention of ip-netns(8).
    if let Some(name) = namespace.path().and_then(Path::file_name)
        && let Some(text) = read_in("/", &Path::new("/etc/netns").join(name).join(file))
    {
        return Some(text);
    }
    read_in("/", &path)
}

/// Reads the file at `path` below `root`, if it is a regular file.
fn read_in(root: &str, path: &Path) -> Option<String> {
    let located = locate(root, path).ok()?;
    let stat = fs::fstat(&located).ok()?;
    if !FileType::from_raw_mode(stat.st_mode).is_file() {
        return None;
    }

    let flags = OFlags::CLOEXEC | OFlags::NONBLOCK;
    let file = fs::open(format!("/proc/self/fd/{}", located.as_raw_fd()), flags, Mode::empty()).ok()?;
    let mut bytes = Vec::new();
    std::fs::File::from(file).take(MAX_FILE_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Opens `path` with `O_PATH`. The container controls the path, so its symbolic links must not lead out of `root`.
fn locate(root: &str, path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = fs::open(root, flags, Mode::empty())?;
    match fs::openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS) {
        // Old kernels lack the call, and a seccomp filter can block it. Follow no links then.
        Err(rustix::io::Errno::NOSYS) => {
            let mut current = root;
            for name in path.iter().skip(1) {
                current = fs::openat(&current, name, flags | OFlags::NOFOLLOW, Mode::empty())?;
            }
            Ok(current)
        }
        result => result,
    }
}

fn parse(resolv_conf: &str, hosts: &str, name: &str) -> ResolverConfig {
    let config = ResolvConf::parse(resolv_conf.as_bytes());
    // Since version 26, Docker writes a comment such as `# ExtServers: [host(127.0.0.53) 192.0.2.1]`.
    let comment = resolv_conf.lines().find_map(|line| line.strip_prefix("# ExtServers: [")?.strip_suffix(']'));
    let forwarders = comment.unwrap_or_default().split_whitespace().filter_map(parse_forwarder);
    let mut search = config.search.clone();
    if search.is_empty()
        && let Some(domain) = &config.domain
    {
        search.push(domain.clone());
    }

    ResolverConfig {
        hosts: hosts.lines().filter_map(|line| host_address(line, name)).take(MAX_ENTRIES).collect(),
        servers: config.addresses().map(|(address, _)| address).take(MAX_ENTRIES).collect(),
        search: search.into_iter().filter(|domain| domain.len() <= MAX_DOMAIN_BYTES).take(MAX_ENTRIES).collect(),
        behind_stub: Vec::new(),
        ndots: config.number("ndots").unwrap_or(1) as usize,
        has_own_forwarders: resolv_conf.contains("# Overrides: [nameservers"),
        forwarders: forwarders.take(MAX_ENTRIES).collect(),
    }
}

/// Returns the address on a line of the hosts file, if the line lists `name`.
fn host_address(line: &str, name: &str) -> Option<IpAddr> {
    let mut words = line.split('#').next()?.split_whitespace();
    let address = words.next()?.parse().ok()?;
    words.any(|word| word.eq_ignore_ascii_case(name)).then_some(address)
}

/// Parses one of Docker's external servers into its address and whether it is queried from the host.
fn parse_forwarder(word: &str) -> Option<(IpAddr, bool)> {
    let on_host = word.strip_prefix("host(").and_then(|rest| rest.strip_suffix(')'));
    let address = on_host.unwrap_or(word).parse().ok()?;
    Some((address, on_host.is_some()))
}

/// Asks `server` for the addresses of `name`, from the calling thread's namespace.
pub(crate) fn query(server: IpAddr, name: &str, family: Family) -> DnsResponse {
    let Ok(mut name) = Name::from_ascii(name) else { return DnsResponse::NoSuchName };
    name.set_fqdn(true);
    let mut message = Message::new(getrandom::u32().unwrap_or_default() as u16, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name, if family == Family::Ipv4 { RecordType::A } else { RecordType::AAAA }));

    match exchange(server, &message) {
        Ok((header, response)) => match header.metadata.response_code {
            ResponseCode::NoError => {
                let addresses = dns_core::answered_addresses(&response).into_iter();
                DnsResponse::Addresses(
                    addresses.filter(|address| Family::of(*address) == family).take(MAX_ENTRIES).collect(),
                )
            }
            ResponseCode::NXDomain => DnsResponse::NoSuchName,
            ResponseCode::ServFail => DnsResponse::Rejected("SERVFAIL".into()),
            ResponseCode::Refused => DnsResponse::Rejected("REFUSED".into()),
            code => DnsResponse::Rejected(code.to_string()),
        },
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => DnsResponse::Silent("timed out".into()),
        Err(error) => DnsResponse::Silent(error.kind().to_string()),
    }
}

fn exchange(server: IpAddr, query: &Message) -> io::Result<(Header, Vec<u8>)> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    let bytes = query.to_vec().map_err(|error| io::Error::other(error.to_string()))?;
    socket.connect((server, DNS_PORT))?;
    socket.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;

    let id = query.metadata.id;
    attempt(&socket, &bytes, id).or_else(|_| attempt(&socket, &bytes, id))
}

/// Sends an encoded query once, and waits for a response, which must have `id`.
fn attempt(socket: &UdpSocket, query: &[u8], id: u16) -> io::Result<(Header, Vec<u8>)> {
    socket.send(query)?;

    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer)?;
    match Header::from_bytes(&buffer[..length]) {
        Ok(header) if header.metadata.id == id => Ok((header, buffer[..length].to_vec())),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_file_and_dockers_forwarders_are_read() {
        let resolv_conf = "nameserver 127.0.0.11\noptions ndots:0\n# ExtServers: [host(10.0.0.1) 10.0.0.2]\n";
        let config = parse(resolv_conf, "10.0.0.3 db DB.example # web\n10.0.0.4 web", "db.example");
        let address = |last| IpAddr::from([10, 0, 0, last]);
        assert_eq!(config.forwarders, [(address(1), true), (address(2), false)]);
        assert_eq!((config.hosts, config.ndots), (vec![address(3)], 0));
    }
}
