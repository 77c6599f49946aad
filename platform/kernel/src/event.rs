//! Events derived from kernel notifications.

use std::net::IpAddr;

use model::{LinkName, MacAddr, NamespaceId};
use plan::{LinkInfo, LinkTag, PeerEntry, PeerKey};

/// A change in the host namespace, a watched sandbox or a watched overlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KernelEvent {
    /// A host link was created or changed (RTM_NEWLINK).
    LinkChanged(LinkInfo),
    /// A host link was deleted (RTM_DELLINK).
    LinkGone {
        /// The deleted link's index.
        index: u32,
        /// The deleted link's name.
        name: String,
    },
    /// A host address was added or removed (RTM_NEWADDR, RTM_DELADDR). Link-local addresses are ignored.
    AddressesChanged,
    /// A link was deleted from a watched sandbox that still exists.
    SandboxLinkGone {
        /// The sandbox's namespace.
        namespace: NamespaceId,
        /// The deleted link's name.
        name: String,
    },
    /// In a watched sandbox, a link that is up has changed (RTM_NEWLINK), or an IP address was added, renewed or
    /// removed. New link-local addresses are ignored.
    SandboxChanged(NamespaceId),
    /// A watched sandbox's namespace was destroyed (RTM_DELNSID).
    NamespaceGone(NamespaceId),
    /// A program such as `nft` changed the host's nftables rules (NFT_MSG_NEWGEN). Reported at most twice per second.
    RulesChanged,
    /// An IPv4 routing rule of the host was added or removed (RTM_NEWRULE, RTM_DELRULE).
    RoutingRulesChanged,
    /// Notifications were lost (ENOBUFS). The subscriber must reread all state.
    Overrun,
    /// A permanent neighbor or FDB entry was deleted from a VXLAN device in a watched overlay. The kernel reports only
    /// the entry's key.
    PeerEntryGone {
        /// The overlay's namespace.
        namespace: NamespaceId,
        /// The deleted entry's key.
        key: PeerKey,
    },
    /// A permanent neighbor or FDB entry was added or changed on a VXLAN device in a watched overlay.
    PeerEntryChanged {
        /// The overlay's namespace.
        namespace: NamespaceId,
        /// The entry's new value.
        entry: PeerEntry,
    },
    /// A VXLAN device in a watched overlay has no entry for a destination (l2miss or l3miss). Duplicates are dropped
    /// until the subscriber reads the event.
    Miss {
        /// The overlay's namespace.
        namespace: NamespaceId,
        /// The VXLAN device.
        link: LinkName,
        /// The unresolved destination.
        target: MissTarget,
    },
    /// A link was deleted from a watched overlay.
    OverlayLinkGone {
        /// The overlay's namespace.
        namespace: NamespaceId,
        /// The deleted link's name.
        name: String,
    },
    /// An endpoint's port in a watched overlay went down, left its bridge or changed its MTU. This also precedes the
    /// deletion of every port.
    OverlayPortChanged {
        /// The overlay's namespace.
        namespace: NamespaceId,
        /// The port's tag.
        tag: LinkTag,
    },
    /// Any other link in a watched overlay went down, left its bridge or changed its MTU.
    OverlayLinkChanged {
        /// The overlay's namespace.
        namespace: NamespaceId,
        /// The link's name.
        name: String,
    },
    /// Notifications for this overlay were lost. The subscriber must reread its links and entries.
    OverlayOverrun(NamespaceId),
}

impl KernelEvent {
    /// Returns the overlay that the event belongs to, if any.
    pub fn overlay(&self) -> Option<&NamespaceId> {
        match self {
            Self::PeerEntryGone { namespace, .. }
            | Self::PeerEntryChanged { namespace, .. }
            | Self::Miss { namespace, .. }
            | Self::OverlayLinkGone { namespace, .. }
            | Self::OverlayPortChanged { namespace, .. }
            | Self::OverlayLinkChanged { namespace, .. }
            | Self::OverlayOverrun(namespace) => Some(namespace),
            _ => None,
        }
    }
}

/// A destination that a VXLAN device could not resolve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MissTarget {
    /// An ARP request or neighbor solicitation targeted an IP address that has no neighbor entry (l3miss).
    Address(IpAddr),
    /// A frame was sent to a MAC address that has no FDB entry (l2miss).
    Mac(MacAddr),
}
