//! What is fuzzed: functions of bytes that panic if something is wrong.

mod callers;
mod cni;
mod daemon;
mod dhcp;
mod docker;
mod engine;
mod ipam;
mod kernel;
mod names;
mod netavark;
mod network;
mod packet;
mod questions;
mod records;
mod serf;
mod store;
mod underlay;
mod words;

use crate::message::refused;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::{Debug, Display};
use std::str::FromStr;
use tempfile::TempDir;

/// A function of bytes, and what its inputs are made of.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// Its name: the parser's crate and what it reads. Also its corpus' directory.
    pub name: &'static str,
    /// Panics if something is wrong.
    pub run: fn(&[u8]),
    /// Words of the format: keywords, field names, values of note.
    pub words: &'static [&'static [u8]],
}

const fn target(name: &'static str, run: fn(&[u8]), words: &'static [&'static [u8]]) -> Target {
    Target { name, run, words }
}

/// Every target.
pub const ALL: &[Target] = &[
    target("model-name", names::name, words::NAMES),
    target("model-link-name", names::link_name, words::NAMES),
    target("model-mac", names::mac, words::NAMES),
    target("model-vlan", names::vlan, words::NAMES),
    target("model-id", names::id, words::NAMES),
    target("model-driver", names::driver, words::NAMES),
    target("model-parent", names::parent, words::NAMES),
    target("model-options", network::options, words::OPTIONS),
    target("model-network-spec", network::spec, words::OPTIONS),
    target("model-requests", records::requests, words::RECORDS),
    target("model-records", records::records, words::RECORDS),
    target("model-views", records::views, words::RECORDS),
    target("packet-frame", packet::frame, words::FRAMES),
    target("packet-announcement", packet::announcement, words::FRAMES),
    target("dhcp-reply", dhcp::reply, words::DHCP),
    target("dhcp-reply6", dhcp::reply6, words::DHCP6),
    target("names-question", questions::question, words::QUESTIONS),
    target("ipam-space", ipam::space, &[]),
    target("serf-datagram", serf::datagram, words::GOSSIP),
    target("serf-encrypted", serf::encrypted, words::GOSSIP),
    target("serf-forged", serf::forged, words::GOSSIP),
    target("serf-stream", serf::stream, words::GOSSIP),
    target("serf-snapshot", serf::snapshot, words::GOSSIP),
    target("serf-tags", serf::tags, words::GOSSIP),
    target("serf-keyring", serf::keyring, words::KEYS),
    target("kernel-datagram", kernel::datagram, words::NETLINK),
    target("kernel-message", kernel::message, words::NETLINK),
    target("kernel-neighbour", kernel::neighbour, words::NETLINK),
    target("kernel-reply", kernel::reply, words::NETLINK),
    target("kernel-listing", kernel::listing, words::RULES),
    target("kernel-ruleset", kernel::ruleset, words::RULESET),
    target("store-address", store::address, words::ADDRESSES),
    target("store-etcd", store::etcd, words::ETCD),
    target("store-consul", store::consul, words::CONSUL),
    target("store-journal", store::journal, words::JOURNAL),
    target("store-import", store::import, words::IMPORT),
    target("daemon-config", daemon::config, words::CONFIG),
    target("daemon-address", daemon::address, words::ADDRESSES),
    target("daemon-body", daemon::body, words::REQUESTS),
    target("daemon-callers", callers::request, words::CALLERS),
    target("daemon-query", daemon::query, words::QUERY),
    target("docker-question", docker::question, words::DOCKER),
    target("cni-config", cni::config, words::CNI),
    target("cni-environment", cni::environment, words::CNI),
    target("cni-way", cni::way, words::CNI),
    target("cni-answer", cni::answer, words::ANSWERS),
    target("netavark-network", netavark::network, words::NETAVARK),
    target("netavark-attachment", netavark::attachment, words::NETAVARK),
    target("underlay-words", underlay::words, words::CHECKS),
    target("engine-intent", engine::intent, words::RECORDS),
    target("engine-records", engine::records, words::RECORDS),
];

/// The target of this name.
pub fn named(name: &str) -> Option<&'static Target> {
    ALL.iter().find(|target| target.name == name)
}

/// A directory that goes with the thread; in memory where there is such a file system.
fn temporary() -> Option<TempDir> {
    TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).ok()
}

/// Parses text; what was read must read the same again once it is written.
fn parsed<T: FromStr<Err = model::Error> + Display + PartialEq + Debug>(text: &str) -> Option<T> {
    match text.parse::<T>() {
        Err(error) => {
            refused(error);
            None
        }
        Ok(value) => {
            let written = value.to_string();
            assert_eq!(written.parse::<T>().as_ref(), Ok(&value), "{text:?} does not round-trip through {written:?}");
            Some(value)
        }
    }
}

/// Reads JSON; what was read must be writable, and read the same again.
fn document<T: Serialize + DeserializeOwned + PartialEq + Debug>(input: &[u8]) -> Option<T> {
    let kind = std::any::type_name::<T>();
    match serde_json::from_slice::<T>(input) {
        // These are serde's words, not a message of ours, which would have to be one line.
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
