//! API response types, also used for the CLI's JSON output. Field names are stable across versions.

mod check;
mod endpoint;
mod network;
mod status;

pub use check::{CheckReport, Collected, Finding, Health, NetworkCheck, Pruned};
pub use endpoint::{EgressView, EndpointPolicy, EndpointView, NameView, SandboxView};
pub use network::{
    DryRun, KeptAddress, KeptFor, MulticastMode, NetworkCreated, NetworkView, ParentView, PeerView, SubnetUse,
};
pub use status::{Event, HostState, HostView, MemberView, Status, StoreEpoch, StoreState, VersionView};
