//! Network policy: stores the policies, and enforces them on this host's endpoints.
//!
//! The `policy` crate defines what policies mean. All policies are in one store record, which every host watches.

mod edit;
pub(crate) mod handle;
mod hooks;
mod identity;
mod impact;
pub(crate) mod record;
pub(crate) mod requires;
mod source;

use source::PolicySource;

/// Follows the stored policies.
#[derive(Default)]
pub(crate) struct PolicyManager {
    source: PolicySource,
}
