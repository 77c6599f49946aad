//! Request and response bodies. Parsing accepts `null` for empty values, as Go writes them, and ignores unknown fields.

use std::collections::BTreeMap;

use engine::CreationId;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::address_space;

/// Deserializes `null` as the default value.
fn or_empty<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

macro_rules! request {
    ($(#[$doc:meta])* $name:ident { $($(#[$fdoc:meta])* $field:ident as $wire:literal: $type:ty),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Default, Deserialize)]
        pub(crate) struct $name {
            $($(#[$fdoc])* #[serde(default, rename = $wire, deserialize_with = "or_empty")] pub(crate) $field: $type,)*
        }
    };
}

request! {
    /// One subnet of a network. All addresses are in CIDR notation.
    IpamData {
        space as "AddressSpace": String,
        pool as "Pool": String,
        gateway as "Gateway": String,
        aux as "AuxAddresses": BTreeMap<String, String>,
    }
}

request! {
    /// The request body of `CreateNetwork` and, with only the options, of `GwAllocCheck`.
    CreateNetwork {
        network as "NetworkID": String,
        options as "Options": Map<String, Value>,
        ipv4 as "IPv4Data": Vec<IpamData>,
        ipv6 as "IPv6Data": Vec<IpamData>,
    }
}

impl CreateNetwork {
    /// Returns the creation for which Docker has requested the network's pools from Trunkline.
    pub(crate) fn creation(&self) -> Option<CreationId> {
        self.ipv4.iter().chain(&self.ipv6).find_map(|data| address_space::creation(&data.space))
    }
}

request! {
    /// The request body of `DeleteNetwork`, `DeleteEndpoint` and `Leave`.
    Reference { network as "NetworkID": String, endpoint as "EndpointID": String }
}

request! {
    Interface {
        address as "Address": String,
        address_ipv6 as "AddressIPv6": String,
        mac as "MacAddress": String,
    }
}

request! {
    CreateEndpoint {
        network as "NetworkID": String,
        endpoint as "EndpointID": String,
        interface as "Interface": Interface,
        options as "Options": Map<String, Value>,
    }
}

/// Addresses assigned by the driver. Fields that Docker supplied must be omitted, because Docker treats them as
/// modifications.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct InterfaceResponse {
    #[serde(rename = "Address", skip_serializing_if = "String::is_empty")]
    pub(crate) address: String,
    #[serde(rename = "AddressIPv6", skip_serializing_if = "String::is_empty")]
    pub(crate) address_ipv6: String,
    #[serde(rename = "MacAddress", skip_serializing_if = "String::is_empty")]
    pub(crate) mac: String,
}

request! {
    Join {
        network as "NetworkID": String,
        endpoint as "EndpointID": String,
        sandbox as "SandboxKey": String,
    }
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct InterfaceName {
    pub(crate) src_name: String,
    pub(crate) dst_prefix: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) dst_name: String,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct StaticRoute {
    pub(crate) destination: String,
    /// The route type: 0 for a route through a next hop, or 1 for an on-link route.
    pub(crate) route_type: u8,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) next_hop: String,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct JoinResponse {
    pub(crate) interface_name: InterfaceName,
    pub(crate) gateway: String,
    #[serde(rename = "GatewayIPv6")]
    pub(crate) gateway_ipv6: String,
    pub(crate) static_routes: Vec<StaticRoute>,
    pub(crate) disable_gateway_service: bool,
}

request! {
    RequestPool {
        space as "AddressSpace": String,
        pool as "Pool": String,
        sub_pool as "SubPool": String,
        options as "Options": BTreeMap<String, String>,
        ipv6 as "V6": bool,
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct PoolResponse {
    #[serde(rename = "PoolID")]
    pub(crate) id: String,
    #[serde(rename = "Pool")]
    pub(crate) pool: String,
    #[serde(rename = "Data")]
    pub(crate) data: BTreeMap<&'static str, String>,
}

request! {
    /// The request body of `ReleasePool`, `RequestAddress` and `ReleaseAddress`.
    AddressRequest {
        pool as "PoolID": String,
        address as "Address": String,
        options as "Options": BTreeMap<String, String>,
    }
}
