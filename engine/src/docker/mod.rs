//! Adapts Docker's multi-step plugin protocol to the engine. Start with [`handoff`].
//!
//! Other runtimes make a single call to [`crate::endpoints::attach`]. Docker requests pools before it creates a network
//! and addresses before it creates an endpoint ([`pool`], or [`dhcp_ipam`] on DHCP networks). It then moves the
//! interface into the container itself, which is called a *handoff*. [`handoff`] runs the attach pipeline and tracks
//! the stages, and [`handoff_link`] creates the interface. [`session`] ends what Docker will never come back for.
//!
//! Each of Docker's networks is bound to a Trunkline network ([`binding`]). [`create_network`] creates or joins one,
//! [`naming`] makes that choice final once the name is known, and [`remove_network`] undoes it. [`runtime_names`]
//! records the names and labels that the protocol does not carry. [`grants`] says which pools are a new network's, and
//! [`ranges`] corrects a network that has others.
//!
//! [`offer`] reserves an address before its endpoint exists. This topic's state is in [`crate::registry::runtimes`],
//! and the protocol itself is parsed in `frontends/docker`.

pub(crate) mod binding;
pub(crate) mod create_network;
mod definition;
pub(crate) mod dhcp_ipam;
pub(crate) mod dry_run;
pub(crate) mod gateway_bridge;
pub(crate) mod grants;
pub(crate) mod handoff;
pub(crate) mod handoff_link;
mod hold;
mod link_sysctls;
pub(crate) mod naming;
pub(crate) mod offer;
pub(crate) mod pending_addresses;
pub(crate) mod pending_pools;
pub(crate) mod pool;
mod pool_owners;
pub(crate) mod ranges;
pub(crate) mod recreate_link;
pub(crate) mod remove_network;
pub(crate) mod runtime_names;
pub(crate) mod session;
pub(crate) mod static_ipam;
pub(crate) mod swaps;
mod twins;
pub(crate) mod withheld_ports;
