//! Entry points that expose the private response and journal decoders to the fuzz targets.

use crate::{consul, etcd, redb};

/// Decodes `bytes` as a gRPC stream and as each etcd response type.
pub fn etcd(bytes: &[u8]) {
    etcd::fuzz_decoders(bytes);
}

/// Decodes `bytes` as each Consul response type.
pub fn consul(bytes: &[u8]) {
    consul::fuzz_decoders(bytes);
}

/// Decodes `bytes` as the body of a journal record and as a sequence of records.
pub fn journal(bytes: &[u8]) {
    redb::fuzz_body(bytes);
    redb::fuzz_records(bytes);
}
