//! Test networks for integration tests, demos and benchmarks. Provides hosts, switches with
//! VLANs, trunks, packet captures, and real instances of the daemon, etcd, Consul, DHCP servers and Docker.
//!
//! Everything runs in anonymous network namespaces, configured over rtnetlink. Only this process's file
//! descriptors keep them alive. When the values are dropped or the process exits, the kernel removes
//! the namespaces and their interfaces.
//!
//! ```no_run
//! # use trunkline_testkit as testkit;
//! # fn main() -> Result<(), testkit::Error> {
//! use testkit::{Host, Port, Switch};
//! let switch = Switch::new()?;
//! let (host, server) = (Host::new("host")?, Host::new("server")?);
//! let trunk = host.plug(&switch, "eth0", &Port::trunk([10, 20]).native(1))?;
//! server.plug(&switch, "eth0", &Port::Access(10))?;
//! server.add_address("eth0", "192.168.10.2/24")?;
//! host.add_vlan("eth0", "eth0.10", 10)?;
//! host.add_address("eth0.10", "192.168.10.1/24")?;
//! let capture = switch.capture(&trunk)?;
//! host.run("ping", ["-c", "1", "192.168.10.2"])?;
//! capture.wait_for(|frame| frame.vlans() == [10])?;
//! # Ok(()) }
//! ```

mod baseline;
mod capture;
mod cgroups;
mod command;
mod daemon;
mod dhcp;
mod dhcp_client;
mod dns_server;
mod dockerd;
mod error;
mod host;
mod lan;
mod links;
mod machine;
mod modules;
mod mounts;
mod namespace;
mod netlink;
mod ping;
mod podman;
mod process;
mod reaper;
mod server;
mod service;
mod supervisor;
mod switch;
mod wait;
mod web_server;

use std::env;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

/// The environment variable that selects another Debian root file system to take Docker and Podman from.
pub const RUNTIMES_ROOTFS_ENV: &str = "TRUNKLINE_LAB_RUNTIMES";

pub use baseline::{PATH, command};
pub use capture::Capture;
pub use cgroups::cgroup2_mount_command;
pub use command::Output;
pub use daemon::{TestDaemon, cni_program, program};
pub use dhcp::DhcpServer;
pub use dhcp_client::DhcpClient;
pub use dns_server::DnsServer;
pub use dockerd::Dockerd;
pub use error::Error;
pub use host::Host;
pub use lan::Lan;
pub use machine::Machine;
pub use modules::{is_added_by_module, own_links};
pub use mounts::unshare_mounts;
pub use namespace::{Sandbox, unshare_network};
pub use ping::Ping;
pub use podman::Podman;
pub use process::Process;
pub use server::{
    Certificate, ConsulCluster, ConsulOptions, ConsulServer, EtcdCluster, EtcdOptions, EtcdServer, Server,
    ServerLocation, StoreCluster, StoreServer, TestCa,
};
pub use service::Listener;
pub use switch::{Port, Switch, SwitchPort};
pub use wait::{seen, until, until_eq, until_ok, wait_for};
pub use web_server::WebServer;

/// Returns the path of a file that `cargo xtask setup` puts in the cache.
pub fn cached(path: &str) -> PathBuf {
    let home = || Some(PathBuf::from(env::var_os("HOME")?).join(".cache"));
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute()).or_else(home);
    cache.unwrap_or_else(|| "/root/.cache".into()).join("trunkline").join(path)
}

/// Returns a new name of the form `RUN-PID-NUMBER`, for a cgroup or a directory in /dev/shm.
///
/// If this process is killed before it removes them, xtask's supervisor finds them by the name of the run.
pub fn unique_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let run = env::var("TRUNKLINE_LAB_RUN").unwrap_or_else(|_| "trunkline-lab".to_owned());
    format!("{run}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}
