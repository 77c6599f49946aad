//! The request and the messages of `POST /v1/capture`. Hosts send each other the same messages.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::NetworkId;

/// The largest and default snap length in bytes, as in tcpdump.
pub const MAX_SNAP_LENGTH: u32 = 262_144;

/// The largest number of instructions in a filter (`BPF_MAXINSNS`).
pub const MAX_FILTER_LENGTH: usize = 4096;

/// A request to capture packets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CaptureRequest {
    /// The name or ID of a network, or the name, ID or IP address of a container.
    pub target: String,
    /// The name or ID of the only host to capture on.
    #[serde(default)]
    pub host: Option<String>,
    /// A classic BPF program for Ethernet frames, as `tcpdump -ddd` prints it. If empty, all packets match.
    #[serde(default)]
    pub filter: Vec<Instruction>,
    /// The number of bytes to keep of each packet, from 1 to 262144. Defaults to the maximum.
    #[serde(default)]
    pub snap_length: Option<u32>,
    /// The number of seconds after which the capture ends. By default, it ends when the client disconnects.
    #[serde(default)]
    pub duration_seconds: Option<u64>,
    /// The person on whose behalf root captures, such as `$SUDO_USER`. It is only logged.
    #[serde(default)]
    pub user: Option<String>,
}

/// A classic BPF instruction: the opcode, the jump offsets if true and if false, and the operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Instruction(pub u16, pub u8, pub u8, pub u32);

/// One line of a capture's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CaptureMessage {
    /// Describes an interface before its first packet. Interfaces are numbered from 0, in the order of these messages.
    Interface(CapturedInterface),
    /// Every host is now capturing or has failed. No packet precedes this message.
    Started,
    /// A captured packet.
    Packet(CapturedPacket),
    /// Packets were lost because the client or the daemon was too slow.
    Dropped {
        /// The interface's number.
        interface: u32,
        /// The number of packets since the interface's previous message of this type.
        packets: u64,
    },
    /// Explains why a host's packets are missing. The capture continues on the other hosts.
    Warning(String),
    /// Sent several times per second while there are no packets.
    Idle,
    /// The last message of a capture that ended normally.
    End(Ending),
}

/// The reason that a capture ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// The duration has elapsed.
    Complete,
    /// The container stopped or was detached from all networks.
    ContainerStopped,
    /// The network was removed.
    NetworkRemoved,
}

/// An interface inside a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CapturedInterface {
    /// The interface's name, such as `eth0`.
    pub name: String,
    /// The container's name.
    pub container: String,
    /// The name of the container's host.
    pub host: String,
    /// The network's name.
    pub network: String,
    /// The network's ID.
    pub network_id: NetworkId,
    /// Whether this is the egress interface of an overlay endpoint.
    pub egress: bool,
    /// The interface's IP addresses.
    pub addresses: Vec<IpAddr>,
}

impl CapturedInterface {
    /// Returns whether the description is small and printable, which one from another host might not be.
    pub fn is_valid(&self) -> bool {
        let names = [&self.name, &self.container, &self.host, &self.network];
        self.addresses.len() <= 64 && names.into_iter().all(|name| is_printable(name))
    }
}

/// Returns whether `text` is safe to log or print: bounded in length and free of control characters.
pub fn is_printable(text: &str) -> bool {
    text.len() <= 512 && !text.contains(char::is_control)
}

/// An Ethernet frame that a container sent or received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CapturedPacket {
    /// The interface's number.
    pub interface: u32,
    /// Unix time in microseconds, according to the clock of the container's host.
    pub time: u64,
    /// Whether the container sent the frame.
    pub outbound: bool,
    /// The frame's original length in bytes.
    pub length: u32,
    /// The frame up to the snap length, in base64.
    #[serde(with = "bytes")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub data: Vec<u8>,
}

impl CapturedPacket {
    /// Returns whether the packet fits the pcap formats, which one from another host might not.
    pub fn is_valid(&self, snap_length: u32) -> bool {
        self.data.len() <= self.length.min(snap_length) as usize && self.time / 1_000_000 <= u64::from(u32::MAX)
    }
}

mod bytes {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
