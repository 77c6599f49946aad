//! Entry points that expose the private response decoders to the fuzz targets.

use crate::{consul, etcd};

/// Decodes `bytes` as a gRPC stream and as each etcd response type.
pub fn etcd(bytes: &[u8]) {
    etcd::fuzz_decoders(bytes);
}

/// Decodes `bytes` as each Consul response type.
pub fn consul(bytes: &[u8]) {
    consul::fuzz_decoders(bytes);
}
