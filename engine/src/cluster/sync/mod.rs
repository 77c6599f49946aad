//! Follows the shared store. Start with [`watcher`], the thread that drives the rest.
//!
//! [`watch_scope`] chooses the keys that this host needs, and [`listing`] reads them. [`ordering`] keeps late events
//! from overwriting newer state, [`apply`] updates the registry, and [`snapshot`] caches the result for the next start.
//! [`maintenance`] is the periodic work that does not depend on the watch.

pub(crate) mod apply;
mod apply_hosts;
pub(crate) mod listing;
pub(crate) mod maintenance;
pub(crate) mod ordering;
pub(crate) mod snapshot;
pub(crate) mod watch_scope;
pub(crate) mod watcher;
