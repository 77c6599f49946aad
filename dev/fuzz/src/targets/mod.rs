//! The list of fuzz targets and their shared helpers.

mod authorization;
mod cluster;
mod cni;
mod daemon;
mod dhcp;
mod dictionary;
mod dns;
mod docker;
mod engine;
mod ipam;
mod kernel;
mod mdns;
mod names;
mod netavark;
mod network;
mod packet;
mod policy;
mod records;
mod rootless;
mod store;

use std::fmt::{Debug, Display};
use std::str::FromStr;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::message::check_message;

/// A fuzz target and its dictionary.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The target's name, which is also the name of its corpus directory.
    pub name: &'static str,
    /// Runs one input and panics if it violates an invariant.
    pub run: fn(&[u8]),
    /// Tokens for libFuzzer to insert: keywords, field names and boundary values.
    pub dictionary: &'static [&'static [u8]],
}

const fn target(name: &'static str, run: fn(&[u8]), dictionary: &'static [&'static [u8]]) -> Target {
    Target { name, run, dictionary }
}

/// All fuzz targets.
pub const ALL: &[Target] = &[
    target("model-name", names::name, dictionary::NAMES),
    target("model-link-name", names::link_name, dictionary::NAMES),
    target("model-mac", names::mac, dictionary::NAMES),
    target("model-vlan", names::vlan, dictionary::NAMES),
    target("model-id", names::id, dictionary::NAMES),
    target("model-driver", names::driver, dictionary::NAMES),
    target("model-parent", names::parent, dictionary::NAMES),
    target("model-options", network::options, dictionary::OPTIONS),
    target("model-network-spec", network::spec, dictionary::OPTIONS),
    target("model-requests", records::requests, dictionary::RECORDS),
    target("model-records", records::records, dictionary::RECORDS),
    target("model-views", records::views, dictionary::RECORDS),
    target("packet-frame", packet::frame, dictionary::FRAMES),
    target("packet-announcement", packet::announcement, dictionary::FRAMES),
    target("packet-membership", packet::membership, dictionary::FRAMES),
    target("dhcp-reply", dhcp::reply, dictionary::DHCP),
    target("dhcp-reply6", dhcp::reply6, dictionary::DHCP6),
    target("names-question", dns::query, dictionary::DNS),
    target("mdns-responder", mdns::responder, mdns::DICTIONARY),
    target("policy-file", policy::file, policy::DICTIONARY),
    target("ipam-space", ipam::space, &[]),
    target("kernel-datagram", kernel::datagram, dictionary::NETLINK),
    target("kernel-message", kernel::message, dictionary::NETLINK),
    target("kernel-neighbor", kernel::neighbor, dictionary::NETLINK),
    target("kernel-reply", kernel::reply, dictionary::NETLINK),
    target("kernel-listing", kernel::listing, dictionary::RULES),
    target("kernel-ruleset", kernel::ruleset, dictionary::RULESET),
    target("store-address", store::address, dictionary::ADDRESSES),
    target("store-etcd", store::etcd, dictionary::ETCD),
    target("store-consul", store::consul, dictionary::CONSUL),
    target("store-import", store::import, dictionary::IMPORT),
    target("cluster-request", cluster::request, cluster::DICTIONARY),
    target("cluster-query", cluster::query, cluster::DICTIONARY),
    target("cluster-certificate", cluster::certificate, &[]),
    target("daemon-config", daemon::config, dictionary::CONFIG),
    target("daemon-address", daemon::address, dictionary::ADDRESSES),
    target("daemon-body", daemon::body, dictionary::REQUESTS),
    target("daemon-callers", authorization::request, dictionary::CALLERS),
    target("daemon-rootless", rootless::request, rootless::DICTIONARY),
    target("daemon-query", daemon::query, dictionary::QUERY),
    target("docker-question", docker::request, dictionary::DOCKER),
    target("cni-config", cni::config, dictionary::CNI),
    target("cni-environment", cni::environment, dictionary::CNI),
    target("cni-way", cni::shim_config, dictionary::CNI),
    target("cni-answer", cni::response, dictionary::HTTP_RESPONSES),
    target("netavark-network", netavark::network, dictionary::NETAVARK),
    target("netavark-attachment", netavark::attachment, dictionary::NETAVARK),
    target("engine-intent", engine::intent, dictionary::RECORDS),
    target("engine-records", engine::records, dictionary::RECORDS),
];

/// Returns the target called `name`, or `None` if there is none.
pub fn named(name: &str) -> Option<&'static Target> {
    ALL.iter().find(|target| target.name == name)
}

/// Creates a temporary directory, on tmpfs if possible.
fn temp_dir() -> Option<TempDir> {
    TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).ok()
}

/// Parses `text` and asserts that the value round-trips through `Display`. Returns `None` for invalid input.
fn round_trip_str<T: FromStr<Err = model::Error> + Display + PartialEq + Debug>(text: &str) -> Option<T> {
    match text.parse::<T>() {
        Err(error) => {
            check_message(error);
            None
        }
        Ok(value) => {
            let written = value.to_string();
            assert_eq!(written.parse::<T>().as_ref(), Ok(&value), "{text:?} does not round-trip through {written:?}");
            Some(value)
        }
    }
}

/// Parses JSON and asserts that the value round-trips. Returns `None` for invalid input.
fn round_trip_json<T: Serialize + DeserializeOwned + PartialEq + Debug>(input: &[u8]) -> Option<T> {
    let kind = std::any::type_name::<T>();
    match serde_json::from_slice::<T>(input) {
        // serde's own errors are exempt from the single-line rule.
        Err(_) => None,
        Ok(value) => {
            let again = serde_json::to_vec(&value).and_then(|written| serde_json::from_slice::<T>(&written));
            match again {
                Ok(again) => assert_eq!(again, value, "{kind} changed after a round trip"),
                Err(error) => assert!(error.to_string().is_empty(), "failed to deserialize {kind}: {error}: {value:?}"),
            }
            Some(value)
        }
    }
}
