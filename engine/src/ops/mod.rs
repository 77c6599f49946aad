//! The engine's operations: functions that sequence the registry, the records, the kernel and the managers.

pub(crate) mod attach;
pub(crate) mod cluster;
pub(crate) mod diagnosis;
pub(crate) mod docker;
pub(crate) mod endpoint;
pub(crate) mod export;
pub(crate) mod failed_starts;
pub(crate) mod integrity;
pub(crate) mod load;
pub(crate) mod local_view;
pub(crate) mod metrics;
pub(crate) mod network;
mod orphans;
pub(crate) mod reconcile;
pub(crate) mod restored;
pub(crate) mod rootless;
pub(crate) mod runtime_names;
pub(crate) mod sandbox;
pub(crate) mod status;
pub(crate) mod view;
