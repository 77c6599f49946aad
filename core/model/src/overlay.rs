//! Peer discovery modes for overlay networks.

use crate::Error;
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr, str::FromStr};

/// When remote endpoints are added to the kernel's tables (`-o peers`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum PeersMode {
    /// In advance, before any traffic is sent.
    #[default]
    Eager,
    /// On demand, when the kernel reports a lookup miss (l2miss or l3miss).
    Lazy,
}

impl FromStr for PeersMode {
    type Err = Error;
    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "" | "eager" => Ok(Self::Eager),
            "lazy" => Ok(Self::Lazy),
            _ => Err(Error::OptionValue {
                option: "peers".into(),
                value: text.into(),
                expected: "expected one of eager, lazy".into(),
            }),
        }
    }
}

impl fmt::Display for PeersMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Eager => "eager",
            Self::Lazy => "lazy",
        })
    }
}

/// How an overlay locates endpoints on other hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Resolution {
    /// Looks up the VTEP in the store and answers ARP requests locally.
    #[default]
    Store,
    /// Sends all traffic to this VTEP (`-o remote`). Does not need a shared store.
    Remote(IpAddr),
    /// Floods to this multicast group until the VTEP is learned (`-o group`). Does not need a shared store.
    Group(IpAddr),
}
