//! Finds the interfaces to read, and reads them with one kernel call per namespace.
//!
//! A veth pair is read at its bridge port, so that one call covers a whole overlay or all egress interfaces. Only
//! macvlan and ipvlan interfaces have no end outside their sandbox.

use std::collections::BTreeMap;

use kernel::{CountedLink, Netns};
use model::traffic::{Counters, Role};
use model::{Endpoint, Network};
use plan::LinkTag;

use crate::context::Context;
use crate::interfaces::{links, namespaces};
use crate::managers::overlay::OverlayManager;

/// An interface to read.
pub(super) struct Source {
    netns: Netns,
    link: CountedLink,
    /// Whether the interface is the far end of the veth pair whose counters are wanted.
    is_peer: bool,
}

impl Source {
    pub(super) fn tagged(netns: Netns, tag: LinkTag) -> Self {
        Self { netns, link: CountedLink { tag: Some(tag), index: None }, is_peer: false }
    }

    pub(super) fn on_host(index: u32) -> Self {
        Self { netns: Netns::Host, link: CountedLink { tag: None, index: Some(index) }, is_peer: false }
    }

    /// Returns the source for one of an endpoint's interfaces, or `None` if it has no such interface. `overlay` is the
    /// namespace of its overlay, and `index` is its interface's last known index.
    pub(super) fn of(endpoint: &Endpoint, role: Role, overlay: Option<&Netns>, index: Option<u32>) -> Option<Self> {
        let tag = LinkTag::of(endpoint.id.as_str());
        let sandbox = namespaces::netns_of(&endpoint.attachment);
        if sandbox == Netns::Host {
            // The container runtime has not moved the interface into a container yet.
            return None;
        }

        let port = |netns, tag| Self { is_peer: true, ..Self::tagged(netns, tag) };
        match (role, overlay) {
            (Role::Primary, Some(overlay)) => Some(port(overlay.clone(), tag)),
            (Role::Primary, None) => {
                Some(Self { netns: sandbox, link: CountedLink { tag: Some(tag), index }, is_peer: false })
            }
            (Role::Egress, _) if endpoint.egress.is_empty() => None,
            (Role::Egress, _) => Some(port(Netns::Host, plan::overlay::egress_tag(endpoint))),
        }
    }
}

/// Reads the counters of `sources`. Omits those that cannot be read, usually because a container has just exited.
pub(super) fn read<K: Ord>(cx: &Context, sources: Vec<(K, Source)>) -> BTreeMap<K, Counters> {
    let mut by_netns: BTreeMap<Netns, (Vec<CountedLink>, Vec<_>)> = BTreeMap::new();
    for (key, Source { netns, link, is_peer }) in sources {
        let (links, keys) = by_netns.entry(netns).or_default();
        links.push(link);
        keys.push((key, is_peer));
    }

    let mut found = BTreeMap::new();
    for (netns, (links, keys)) in by_netns {
        let all = match cx.kernel.counters(&netns, &links) {
            Ok(all) => all,
            Err(error) => {
                tracing::debug!(?netns, %error, "failed to read traffic counters");
                continue;
            }
        };
        for ((key, is_peer), counters) in keys.into_iter().zip(all) {
            let Some(counters) = counters else { continue };
            found.insert(key, if is_peer { counters.reversed() } else { counters });
        }
    }
    found
}

/// Reads the interfaces of an endpoint that is being detached.
pub(super) fn read_departing(
    overlays: &OverlayManager,
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
) -> BTreeMap<Role, Counters> {
    let overlay = overlays.segment_of(network).map(|segment| segment.netns());
    let index = cx.registry.lock().endpoints.link(&endpoint.id).map(|link| link.index);

    let mut sources = Vec::new();
    for role in Role::ALL {
        // Docker moves the interface back to the host first, which preserves its counters.
        if role == Role::Primary
            && overlay.is_none()
            && let Ok(Some(link)) = links::staged_link(cx, &endpoint.id)
        {
            sources.push((role, Source::on_host(link.index)));
        } else if let Some(source) = Source::of(endpoint, role, overlay.as_ref(), index) {
            sources.push((role, source));
        }
    }
    read(cx, sources)
}
