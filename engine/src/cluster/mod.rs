//! Keeps a host in step with the other hosts that share its store. Start with [`sync::watcher`].
//!
//! The shared store is the truth. One thread lists and watches it, and applies the changes of other hosts to the
//! registry and the kernel ([`sync`]). This host's own writes go through [`records`]. Each host registers itself under
//! a lease, and judges whether the others are alive ([`hosts`]).
//!
//! Traffic never depends on the store. While it is unreachable, a host works from its local copies ([`outage`]), and
//! learns about remote endpoints from [queries](crate::context::queries) and, with an external store, from
//! [gossip](crate::context::gossip). If the store comes back with older contents, the hosts notice that and rewrite
//! their records ([`epoch`]).
//!
//! [`migration`], [`transfer`] and [`merge`] move a host's records when it joins or leaves. [`delegation`] reviews what
//! the clients of a managed cluster write. Certificates and etcd's membership belong to the `trunkline-cluster` crate.

mod cleartext;
mod conflicts;
pub(crate) mod delegation;
pub(crate) mod epoch;
pub(crate) mod gossip_key;
pub(crate) mod hosts;
pub(crate) mod merge;
pub(crate) mod migration;
pub(crate) mod outage;
pub(crate) mod records;
pub(crate) mod sync;
pub mod transfer;
