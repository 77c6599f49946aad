//! Carries the underlay test between two hosts, as a query.

use std::sync::LazyLock;
use std::time::Duration;

use axum::http::StatusCode;
use engine::Engine;
use kernel::Namespace;
use model::view::{Finding, HostView};
use model::{FindingCode, Host, Subject};
use probe::underlay::{Request, Responder, TestEnd, Tunnel};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use crate::app::{App, remote};
use crate::diagnosis::doctor::context::RunContext;
use crate::http::response::ApiError;

/// The time that another host gets for a response. It includes connecting, and creating a tunnel.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The time that it gets in the background, where a missed response proves nothing.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(2);

static RESPONDER: LazyLock<Responder> = LazyLock::new(Responder::default);

impl remote::Query for Request {
    const NAME: &'static str = "underlay";
    type Response = Vec<u16>;

    fn handle(self, app: &App, incoming: &mut remote::Incoming<'_>) -> Result<Vec<u16>, ApiError> {
        let unavailable = |message: String| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message);
        // The caller's record has its address, so that it cannot direct probes at another machine.
        let id = incoming.host();
        let caller = app.engine.find_host(&|host| Some(host.id.as_str()) == id);
        let Some((caller, (local, _))) = caller.zip(app.engine.addresses()) else {
            return Err(unavailable("one of the hosts has not registered an address".into()));
        };

        let open = |end: &TestEnd| open_tunnel(&app.engine, end);
        RESPONDER.handle(local, caller.vtep, self, &open).map_err(|error| unavailable(error.to_string()))
    }
}

/// Creates the local end of a VXLAN test tunnel.
pub(super) fn open_tunnel(engine: &Engine, end: &TestEnd) -> Result<Tunnel, String> {
    let link = engine.open_test_link(end).map_err(|error| error.to_string())?;
    let namespace = Namespace::open(link.namespace(), None).map_err(|error| error.to_string())?;
    let socket = namespace
        .run(|| Ok(socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?))
        .map_err(|error| error.to_string())?;
    Ok(Tunnel { socket, guard: Box::new(link) })
}

/// Sends a request to the responder on `host`.
pub(super) fn query(cx: &RunContext<'_>, host: &HostView, request: Request) -> Result<Vec<u16>, String> {
    if cx.diagnosis().is_stopping() {
        return Err("the daemon is stopping".into());
    }

    let timeout = if cx.is_background() { BACKGROUND_TIMEOUT } else { TIMEOUT };
    let (_, result) = remote::call_each(cx.app, vec![host.clone()], &request, timeout).pop().ok_or("no response")?;
    result.map_err(|error| model::split_hint(&error.message).0.to_owned())
}

/// Describes a blocked direction. Both hosts report the same finding, so that the map shows it once.
pub(super) fn vxlan_blocked(from: &Host, to: &Host, port: u16) -> Finding {
    let message = format!(
        "VXLAN packets from {} ({}) do not reach {} ({}) on UDP port {port}; hint: open that port on both hosts \
         and on any firewall between them",
        from.name, from.vtep, to.name, to.vtep
    );
    Finding::new(FindingCode::VxlanBlocked, Subject::Host, &to.name, message)
}

/// Describes a path that carries `path_mtu` bytes instead of `size`. `network` needs `overhead` of them for headers.
pub(super) fn small_mtu(remote: &Host, size: u32, path_mtu: u32, overhead: u32, network: &str) -> Finding {
    let message = format!(
        "{size}-byte packets do not reach {} ({}), but {path_mtu}-byte packets do; hint: raise the MTU between the \
         hosts, or set the interface of every host to the path's MTU, which connections to the store need too, and \
         run `trunkline network update -o mtu={} {network}`",
        remote.name,
        remote.vtep,
        path_mtu.saturating_sub(overhead),
    );
    Finding::new(FindingCode::PathMtuTooSmall, Subject::Host, &remote.name, message)
}
