//! The daemon at a glance.

use crate::context::Context;
use crate::managers::set::Managers;
use crate::ops::reconcile::check::check;
use crate::ops::reconcile::repair::ready_networks;
use crate::ops::view::hosts::list_hosts;
use model::view::{Finding, Health, Status};
use model::{FindingCode, Problem};

/// The link kinds that networks need, by IFLA_INFO_KIND, with their modules.
const KINDS: &[(&str, &str)] = &[
    ("macvlan", "macvlan"),
    ("ipvlan", "ipvlan"),
    ("vlan", "8021q"),
    ("dummy", "dummy"),
    ("vxlan", "vxlan"),
    ("bridge", "bridge"),
    ("veth", "veth"),
];

/// Versions, counts, missing kernel modules, and what is not as declared.
pub(crate) fn status(cx: &Context, managers: &Managers) -> Status {
    let module = |(kind, module): &(&str, &str)| {
        let health = match cx.kernel.supports(kind) {
            Ok(()) => Health::Ready,
            Err(error) if error.is_missing_module() => {
                Problem::new(FindingCode::KernelModuleMissing, format!("not available; hint: run `modprobe {module}`"))
                    .into()
            }
            Err(error) => Problem::new(FindingCode::InspectionFailed, error).into(),
        };
        ((*module).to_owned(), health)
    };
    let modules = KINDS.iter().map(module).collect();
    let (store_state, host) = (cx.records.store_state(), list_hosts(cx).into_iter().find(|host| host.this));
    // The same list as `check` prints: what is wrong has one sentence, wherever it is read.
    let degraded = check(cx, managers)
        .unwrap_or_else(|error| vec![Finding::new(FindingCode::InspectionFailed, "check", "kernel and store", error)]);
    let networks = ready_networks(cx).len();
    let registry = cx.registry.lock();
    Status {
        version: env!("CARGO_PKG_VERSION").into(),
        store: cx.this_host.store_name.clone(),
        store_state,
        host,
        members: Vec::new(),
        networks,
        endpoints: registry.endpoints.len(),
        sandboxes_running: registry.sandboxes.running().count(),
        modules,
        degraded,
    }
}
