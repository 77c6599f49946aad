//! Builds the summary for `trunkline status`.

use model::view::{Health, Status};
use model::{FindingCode, Problem};

use crate::context::Context;
use crate::diagnosis::Diagnosis;
use crate::managers::set::Managers;
use crate::managers::wireguard::handle::Encryption;
use crate::reconcile::repair;
use crate::views::hosts;

/// The required interface types (`IFLA_INFO_KIND`), each with the kernel module that provides it.
const KERNEL_MODULES: &[(&str, &str)] = &[
    ("macvlan", "macvlan"),
    ("ipvlan", "ipvlan"),
    ("vlan", "8021q"),
    ("dummy", "dummy"),
    ("vxlan", "vxlan"),
    ("bridge", "bridge"),
    ("veth", "veth"),
];

/// Returns the daemon's version, object counts, kernel module availability and the problems on the board.
pub(crate) fn status(cx: &Context, managers: &Managers) -> Status {
    let modules =
        KERNEL_MODULES.iter().map(|&(kind, module)| (module.to_owned(), module_health(cx, kind, module))).collect();
    let host = hosts::host_views(cx, &[]).into_iter().find(|host| host.this);

    let degraded = Diagnosis::new(cx, managers).problems();
    let store_state = cx.records.store_state();
    let store_epoch = cx.records.store_epoch();
    let networks = repair::ready_networks(cx).len();
    let encryption = Encryption::new(&managers.wireguard, cx).view();

    let registry = cx.registry.lock();
    Status {
        version: env!("CARGO_PKG_VERSION").into(),
        store: cx.config.store_name.clone(),
        store_state,
        store_epoch,
        host,
        members: Vec::new(),
        networks,
        endpoints: registry.endpoints.len(),
        sandboxes_running: registry.sandboxes.running().count(),
        encryption,
        modules,
        degraded,
    }
}

fn module_health(cx: &Context, kind: &str, module: &str) -> Health {
    match cx.kernel.supports(kind) {
        Ok(()) => Health::Ready,
        Err(error) if error.is_missing_module() => {
            Problem::new(FindingCode::KernelModuleMissing, format!("not available; hint: run `modprobe {module}`"))
                .into()
        }
        Err(error) => Problem::new(FindingCode::InspectionFailed, error).into(),
    }
}
