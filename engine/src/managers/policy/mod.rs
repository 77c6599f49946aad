//! Network policy: stores the policies, and enforces them on this host's endpoints.
//!
//! The `policy` crate defines what policies mean. All policies are in one store record, which every host watches.

mod coverage;
mod docker_egress;
mod docker_names;
mod edit;
mod enforce;
mod firewalls;
pub(crate) mod handle;
mod hooks;
mod identity;
mod impact;
mod isolation;
mod lan_rulesets;
mod members;
pub(crate) mod record;
mod ruleset;
mod sandbox_hooks;
mod source;
mod suggestions;

use std::collections::BTreeMap;
use std::sync::Arc;

use enforce::Enforcement;
use model::EndpointId;
use model::view::EndpointPolicy;
use parking_lot::Mutex;
use source::PolicySource;

use crate::managers::dns::DnsManager;

/// Follows the stored policies, and owns the rules that enforce them.
pub(crate) struct PolicyManager {
    source: PolicySource,
    dns: Arc<DnsManager>,
    /// Held during kernel calls. Taken after object locks and change delivery, and before the registry lock.
    enforcement: Mutex<Enforcement>,
    /// The effect of the policies on each isolated endpoint of this host.
    views: Mutex<BTreeMap<EndpointId, EndpointPolicy>>,
    /// The names of the interfaces that no policy can cover, in the sandbox of each isolated endpoint.
    unprotected: Mutex<BTreeMap<EndpointId, Vec<String>>>,
}

impl PolicyManager {
    pub(crate) fn new(dns: Arc<DnsManager>) -> Self {
        Self {
            source: PolicySource::default(),
            dns,
            enforcement: Mutex::default(),
            views: Mutex::default(),
            unprotected: Mutex::default(),
        }
    }
}
