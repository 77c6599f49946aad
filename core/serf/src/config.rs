//! Member configuration and protocol timing.

use std::net::SocketAddr;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::secret::Secret;
use crate::swim::origin;
use crate::tags::Tags;
use crate::wire::envelope::{Envelope, MAX_LABEL_BYTES};
use crate::wire::keyring::Keyring;
use crate::wire::{MAX_NAME_BYTES, message};

/// Default memberlist port for both TCP and UDP.
pub const PORT: u16 = 7946;

/// Maximum size of an outgoing datagram in bytes (memberlist's `UDPBufferSize`).
pub(crate) const MAX_DATAGRAM_BYTES: usize = 1400;

/// Configuration of the local member.
#[derive(Debug, Clone)]
pub struct Config {
    /// The member's name: 1 to 255 bytes, unique in the cluster.
    pub name: String,
    /// Address at which other members reach this one.
    pub advertise: SocketAddr,
    /// The member's tags, limited to 512 bytes when encoded.
    pub tags: Tags,
    /// Cluster label of at most 255 bytes, usually empty. Messages with a different label are rejected.
    pub label: String,
    /// Gossip encryption keys. `None` disables encryption.
    pub keyring: Option<Keyring>,
    /// Whether to compress outgoing messages. Compressed incoming messages are always accepted.
    pub compress: bool,
    /// Shared secret that authenticates the cluster's hosts. Members without it can join only as listeners.
    pub secret: Option<Secret>,
    /// Maximum size of the node table, including the local member.
    pub max_members: usize,
    /// Intervals and timeouts.
    pub timing: Timing,
}

/// Protocol intervals, timeouts and multipliers. The defaults follow the LAN profile of memberlist and Serf.
#[derive(Debug, Clone, PartialEq)]
pub struct Timing {
    /// Interval between failure detection probes.
    pub probe_interval: Duration,
    /// Time to wait for a direct ack before falling back to indirect pings.
    pub probe_timeout: Duration,
    /// Number of members that relay an indirect ping.
    pub indirect_checks: usize,
    /// Minimum suspicion timeout in probe intervals, scaled by log₁₀ of the cluster size (`SuspicionMult`).
    pub suspicion_factor: u32,
    /// Maximum suspicion timeout as a multiple of the minimum (`SuspicionMaxTimeoutMult`).
    pub suspicion_max_factor: u32,
    /// Exclusive upper bound of the local health score (`AwarenessMaxMultiplier`).
    pub awareness_limit: u32,
    /// Interval between gossip rounds.
    pub gossip_interval: Duration,
    /// Number of recipients per gossip round.
    pub gossip_nodes: usize,
    /// How long dead nodes stay in the node table and receive gossip, so that they can refute a false failure.
    pub gossip_to_dead: Duration,
    /// Minimum interval between eager rounds, which send new events ahead of the regular gossip round. Zero
    /// disables eager rounds, matching Serf.
    pub event_gap: Duration,
    /// Number of recipients in an eager round for a local event. Rebroadcasts use `gossip_nodes`.
    pub event_nodes: usize,
    /// Transmissions per broadcast, scaled by log₁₀ of the cluster size (`RetransmitMult`).
    pub retransmit_factor: u32,
    /// Interval between full state syncs with a random member. Scaled up in clusters of more than 32 members.
    pub push_pull_interval: Duration,
    /// Timeout for a complete TCP exchange.
    pub stream_timeout: Duration,
    /// Interval between attempts to reconnect to a failed member.
    pub reconnect_interval: Duration,
    /// How long to retry a failed member before reaping it.
    pub reconnect_timeout: Duration,
    /// How long to retain a member that left before reaping it.
    pub tombstone_timeout: Duration,
    /// Interval between scans for expired members.
    pub reap_interval: Duration,
    /// How long to buffer join and leave intents for unknown members.
    pub intent_timeout: Duration,
    /// Maximum time for which a leaving member transmits its leave broadcast.
    pub broadcast_timeout: Duration,
    /// How long a leaving member continues to respond while its leave propagates.
    pub leave_propagate: Duration,
    /// How long a member must be dead before a different address can reuse its name.
    pub reclaim_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        const DAY: Duration = Duration::from_secs(24 * 3600);

        Self {
            probe_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            indirect_checks: 3,
            suspicion_factor: 4,
            suspicion_max_factor: 6,
            awareness_limit: 8,
            gossip_interval: Duration::from_millis(200),
            gossip_nodes: 3,
            gossip_to_dead: Duration::from_secs(30),
            event_gap: Duration::from_millis(10),
            event_nodes: 16,
            retransmit_factor: 4,
            push_pull_interval: Duration::from_secs(30),
            stream_timeout: Duration::from_secs(10),
            reconnect_interval: Duration::from_secs(30),
            reconnect_timeout: DAY,
            tombstone_timeout: DAY,
            reap_interval: Duration::from_secs(15),
            intent_timeout: Duration::from_secs(300),
            broadcast_timeout: Duration::from_secs(5),
            leave_propagate: Duration::from_secs(1),
            reclaim_timeout: Duration::from_secs(30),
        }
    }
}

impl Config {
    /// Creates a configuration with LAN timing and no tags, label or encryption.
    pub fn new(name: impl Into<String>, advertise: SocketAddr) -> Self {
        Self {
            name: name.into(),
            advertise,
            tags: Tags::new(),
            label: String::new(),
            keyring: None,
            compress: true,
            secret: None,
            max_members: 1 << 16,
            timing: Timing::default(),
        }
    }

    /// Validates the name, address, label and tags, and returns the wire encoding settings.
    pub(crate) fn check(&self) -> Result<Envelope> {
        if !message::name_is_valid(&self.name) {
            return Err(Error::Name { name: self.name.clone(), limit: MAX_NAME_BYTES });
        }
        if !message::is_unicast(self.advertise.ip()) || self.advertise.port() == 0 {
            return Err(Error::Advertise { address: self.advertise });
        }
        if self.label.len() > MAX_LABEL_BYTES {
            return Err(Error::TooLong { what: "label", limit: MAX_LABEL_BYTES });
        }
        self.metadata()?;

        Ok(Envelope { label: self.label.clone(), keyring: self.keyring.clone(), compress: self.compress })
    }

    /// Encodes the tags as node metadata, signing them if a secret is configured.
    pub(crate) fn metadata(&self) -> Result<Vec<u8>> {
        origin::metadata(self.secret.as_ref(), &self.name, self.advertise, &self.tags)
    }
}
