//! Sends the engine's queries to other hosts.

use std::time::Duration;

use model::HostId;

use crate::context::Context;
use crate::messages::queries::{HostReply, HostRequest};

/// Time to wait for a reply, which allows for a TLS handshake through a member.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for a host that did not respond to its latest probe. It would otherwise delay each container's start.
const DOWN_TIMEOUT: Duration = Duration::from_millis(300);

/// Sends `request` to `host`. Returns `None` if it does not reply in time.
pub(crate) fn call(cx: &Context, host: &HostId, request: &HostRequest) -> Option<HostReply> {
    let is_down = cx.registry.lock().hosts.get(host).is_some_and(|known| known.liveness.is_down());
    cx.queries.call(host, request, if is_down { DOWN_TIMEOUT } else { TIMEOUT })
}
