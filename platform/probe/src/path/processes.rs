//! Inspects the processes of a container, which can fail where a probe from their namespace succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;

use ipnet::IpNet;
use kernel::Namespace;

use crate::path::procfs;

/// The most processes to inspect.
const MAX_PROCESSES: usize = 32;
/// The most bytes to read of a process's environment.
const MAX_ENVIRONMENT_BYTES: u64 = 1 << 18;
const PROXY_VARIABLES: [&str; 6] = ["http_proxy", "https_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"];

/// Lists the processes in a container. Those of a host have nothing in common, so it has none.
fn inside(namespace: &Namespace) -> Vec<u32> {
    if namespace.path().is_none() {
        return Vec::new();
    }
    procfs::processes().filter(|pid| procfs::is_in(*pid, namespace.inode())).take(MAX_PROCESSES).collect()
}

/// Returns whether a container in the namespace is frozen.
pub(crate) fn is_paused(namespace: &Namespace) -> bool {
    inside(namespace).into_iter().any(is_frozen)
}

/// Reads the freezer of cgroup v1 or v2 (cgroups(7)).
fn is_frozen(pid: u32) -> bool {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    groups.lines().any(|line| match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        [_, "freezer", group] => has_line(&format!("/sys/fs/cgroup/freezer{group}/freezer.state"), "FROZEN"),
        [_, "", group] => has_line(&format!("/sys/fs/cgroup{group}/cgroup.events"), "frozen 1"),
        _ => false,
    })
}

fn has_line(path: &str, wanted: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.lines().any(|line| line == wanted))
}

/// Names the variables that send requests for `host` to a proxy. Their values can have passwords, so they stay here.
pub(crate) fn proxy_variables(namespace: &Namespace, host: &str) -> Vec<String> {
    let mut names = BTreeSet::new();
    for pid in inside(namespace) {
        let Ok(file) = File::open(format!("/proc/{pid}/environ")) else { continue };
        let mut bytes = Vec::new();
        if file.take(MAX_ENVIRONMENT_BYTES).read_to_end(&mut bytes).is_ok() {
            names.extend(proxies_for(&String::from_utf8_lossy(&bytes), host));
        }
    }
    names.into_iter().map(str::to_owned).collect()
}

fn proxies_for(environment: &str, host: &str) -> Vec<&'static str> {
    let variables: BTreeMap<&str, &str> = environment.split('\0').filter_map(|entry| entry.split_once('=')).collect();
    let host = host.trim_end_matches('.').to_lowercase();
    let exceptions = variables.get("no_proxy").or(variables.get("NO_PROXY")).unwrap_or(&"").to_lowercase();
    if exceptions.split([',', ' ']).any(|exception| exempts(exception, &host)) {
        return Vec::new();
    }

    let mut names = Vec::new();
    for name in PROXY_VARIABLES {
        if variables.get(name).is_some_and(|url| !url.is_empty() && host_of(url) != host) {
            names.push(name);
        }
    }
    names
}

/// Matches an entry of `no_proxy` as curl does.
fn exempts(exception: &str, host: &str) -> bool {
    if let Ok(prefix) = exception.parse::<IpNet>() {
        return host.parse::<std::net::IpAddr>().is_ok_and(|address| prefix.contains(&address));
    }
    let domain = exception.trim_matches('.');
    exception == "*" || host == domain || host.ends_with(&format!(".{domain}"))
}

fn host_of(url: &str) -> &str {
    let authority = url.trim_end_matches('/').rsplit(['/', '@']).next().unwrap_or(url);
    authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_applies_to_everything_but_its_exceptions_and_itself() {
        let environment = "http_proxy=http://me:secret@squid:3128/\0ALL_PROXY=\0NO_PROXY=db, .example.com,10.0.0.0/8\0";
        for host in ["db", "WWW.example.com.", "10.1.2.3", "squid"] {
            assert!(proxies_for(environment, host).is_empty(), "{host}");
        }
        for host in ["mydb", "example.org", "192.0.2.1"] {
            assert_eq!(proxies_for(environment, host), ["http_proxy"], "{host}");
        }
    }
}
