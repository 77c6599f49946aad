//! Network drivers as pure functions that compute the desired kernel state and the changes needed to reach it.
//!
//! [`delta()`] compares a [`LinkPlan`] with the observed state and returns a list of [`Op`]s. The engine applies them,
//! and `--dry-run` prints them as `ip` commands. Creation, restart, repair and drift detection all use this path.
//!
//! # Example
//!
//! ```
//! use model::{ProvisionedKind, ProvisionedLink};
//! use trunkline_plan::{commands, delta, provisioned};
//!
//! let parent = ProvisionedLink { name: "dm0".parse()?, kind: ProvisionedKind::Dummy, group: 7, alias: "lab".into() };
//! let plan = provisioned(&parent);
//!
//! // Nothing was observed, so the difference starts by creating the interface.
//! let ops = delta(&plan, None);
//! assert!(commands(&ops, &plan.link, None)[0].starts_with("ip link add"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod delta;
pub mod dns;
pub mod egress;
mod endpoint;
mod error;
pub mod exposed;
pub mod floating;
pub mod guard;
mod host;
pub mod host_gateway;
mod macvlan_ipvlan;
pub mod multicast;
pub mod nft;
mod object;
mod observed;
pub mod overlay;
pub mod overlay_access;
pub mod parent;
mod peer;
mod peer_table;
pub mod port_filter;
pub mod ports;
mod readdress;
pub mod replies;
pub mod routed;
pub mod shaping;
mod show;
pub mod sysctls;
mod test_link;
pub mod wireguard;

pub use delta::{delta, is_unfinished, restore};
pub use endpoint::{ADVERTISED_PREFIX_LEN, endpoint, has_default_route, needs_route_priority, routes};
pub use error::Error;
pub use host::{
    Destination, host_access_alias, host_access_link, host_access_mac, host_access_name, host_access_tag, host_tags,
    lan_access_mac, provisioned,
};
pub use object::{
    Concealment, Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Neighbor, Op, Port, Route, Sysctl, SysctlFamily,
    VethPeer, Vxlan,
};
pub use observed::{Advertised, Hardware, LinkInfo, ObservedKind, ObservedLink, ObservedPort, is_link_local};
pub use peer::{PeerEntry, PeerKey, PeerOp, peer_delta};
pub use peer_table::{Peer, PeerTable};
pub use readdress::readdress;
pub use show::commands;
pub use test_link::{TestEnd, test_link};
