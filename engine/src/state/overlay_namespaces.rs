//! Overlays' namespaces on this host.

use kernel::{Netns, SandboxPath};
use model::NetworkId;
use std::collections::BTreeMap;

/// An overlay's namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OverlayNamespace {
    /// Where it is.
    pub(crate) namespace: SandboxPath,
    /// The MTU of its links.
    pub(crate) mtu: u32,
}

impl OverlayNamespace {
    pub(crate) fn place(&self) -> Netns {
        Netns::Overlay(self.namespace.clone())
    }
}

/// Which namespaces stand, by network.
pub(crate) type OverlayNamespaces = BTreeMap<NetworkId, OverlayNamespace>;
