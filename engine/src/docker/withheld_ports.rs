//! Records the ports that Docker did not pass to the plugin, because another network had already published them.

use model::{Endpoint, PublishedPorts};

use crate::Error;
use crate::context::Context;
use crate::docker::{handoff, handoff_link, runtime_names};
use crate::managers::set::Managers;

/// Publishes ports on the addresses of a runtime's endpoint. Ignores unknown endpoints, and those on overlays.
pub(crate) fn publish(
    cx: &Context,
    managers: &Managers,
    endpoint: &str,
    published: &[PublishedPorts],
    is_lan_only: bool,
) -> Result<(), Error> {
    let Some(known) = handoff::find_by_owner(cx, &handoff::owner(endpoint)) else { return Ok(()) };
    let is_on_lan = cx.registry.lock().networks.get(&known.network).is_some_and(|it| !it.settings.driver.is_overlay());
    if !is_on_lan {
        return Ok(());
    }

    cx.registry.lock().runtimes.set_lan_only(&known.id, is_lan_only);
    if known.published == published {
        return Ok(());
    }

    let published = published.to_vec();
    runtime_names::identify(cx, managers, &known.id, None, |current| Endpoint { published, ..current })?;
    handoff_link::follow_handoff(cx, managers, &known.id);
    Ok(())
}
