//! Serializes observed MAC addresses as bytes, for `#[serde(with = "any_mac")]`.
//!
//! [`MacAddr`]'s own format is for configuration, so it rejects the zero and multicast addresses that packets can have.

use std::net::IpAddr;

use model::MacAddr;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value with MAC addresses. `Raw` is the same value with bytes in their place.
pub(crate) trait WithMacs {
    type Raw: Serialize + DeserializeOwned;

    fn to_raw(&self) -> Self::Raw;
    fn from_raw(raw: Self::Raw) -> Self;
}

pub(crate) fn serialize<T: WithMacs, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.to_raw().serialize(serializer)
}

pub(crate) fn deserialize<'de, T: WithMacs, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::Raw::deserialize(deserializer).map(T::from_raw)
}

impl WithMacs for MacAddr {
    type Raw = [u8; 6];

    fn to_raw(&self) -> Self::Raw {
        self.0
    }

    fn from_raw(raw: Self::Raw) -> Self {
        Self(raw)
    }
}

impl WithMacs for (MacAddr, MacAddr) {
    type Raw = ([u8; 6], [u8; 6]);

    fn to_raw(&self) -> Self::Raw {
        (self.0.0, self.1.0)
    }

    fn from_raw((source, destination): Self::Raw) -> Self {
        (MacAddr(source), MacAddr(destination))
    }
}

impl WithMacs for Vec<(IpAddr, MacAddr)> {
    type Raw = Vec<(IpAddr, [u8; 6])>;

    fn to_raw(&self) -> Self::Raw {
        self.iter().map(|(address, mac)| (*address, mac.0)).collect()
    }

    fn from_raw(raw: Self::Raw) -> Self {
        raw.into_iter().map(|(address, mac)| (address, MacAddr(mac))).collect()
    }
}

impl<T: WithMacs> WithMacs for Option<T> {
    type Raw = Option<T::Raw>;

    fn to_raw(&self) -> Self::Raw {
        self.as_ref().map(T::to_raw)
    }

    fn from_raw(raw: Self::Raw) -> Self {
        raw.map(T::from_raw)
    }
}
