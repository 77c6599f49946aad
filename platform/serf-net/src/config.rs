//! Gossip transport configuration.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serf::{PORT, Secret, Tags};

/// Configuration for [`crate::Transport::start`].
#[derive(Debug, Clone)]
pub struct Config {
    /// The member's name, unique in the cluster.
    pub name: String,
    /// Listen address for both TCP and UDP. Port 0 selects a free port.
    pub bind: SocketAddr,
    /// Address advertised to other members. Defaults to the listen address; port 0 means the listen port.
    pub advertise: Option<SocketAddr>,
    /// Seed addresses (`host`, `host:port` or `[v6]:port`). Each is retried whenever it is not an alive member.
    pub join: Vec<String>,
    /// Key-value metadata to publish for this member.
    pub tags: Tags,
    /// Shared secret that authenticates the cluster's hosts. Members without it can join only as listeners.
    pub secret: Option<Secret>,
    /// Path of the encryption keys, in the format of `serf agent -keyring-file`.
    pub keyring_file: Option<PathBuf>,
    /// Path of the file that preserves members and Lamport clocks across restarts.
    pub snapshot: Option<PathBuf>,
}

impl Config {
    /// Creates a default configuration that listens on `0.0.0.0:7946`.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            bind: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), PORT),
            advertise: None,
            join: Vec::new(),
            tags: Tags::new(),
            secret: None,
            keyring_file: None,
            snapshot: None,
        }
    }
}
