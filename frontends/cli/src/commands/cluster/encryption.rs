//! `trunkline cluster update` and `trunkline cluster rotate-key`, which work with any kind of store.

use api::call;
use model::encryption;

use crate::error::Error;
use crate::output;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    /// Encrypt new overlays unless they are created with `-o encrypted=false`
    #[arg(long, value_name = "BOOL", required = true, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", action = clap::ArgAction::Set)]
    encrypted: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RotateArgs {
    /// Replace the key even if a peer's daemon is unreachable. That peer is cut off until its daemon returns
    #[arg(short, long)]
    force: bool,
}

pub(super) fn update(args: &UpdateArgs, session: &Session) -> Result<(), Error> {
    let view = session.daemon()?.send(&call::set_encryption_default(args.encrypted))?;
    let state = if view.default { "encrypted" } else { "not encrypted" };
    output::line(&format!("New overlays are {state} by default. Existing networks are unchanged."))?;
    warn_about_older_overlays(session)
}

/// Lists the overlays that stay unencrypted although new ones are encrypted, because they existed before.
fn warn_about_older_overlays(session: &Session) -> Result<(), Error> {
    let mut daemon = session.daemon()?;
    if !daemon.send(&call::encryption())?.default {
        return Ok(());
    }

    for network in daemon.send(&call::networks())? {
        if encryption::is_unencrypted_by_default(&network.settings, &network.options) {
            let name = &network.name;
            let hint = encryption::recreate_hint(name, &network.labels);
            output::warn(&format!(
                "overlay {name} is not encrypted, because it was created before encryption became the default, so its \
                 traffic between hosts is sent in cleartext; hint: {hint}"
            ));
        }
    }
    Ok(())
}

pub(super) fn rotate_key(args: &RotateArgs, session: &Session) -> Result<(), Error> {
    let view = session.daemon()?.send(&call::rotate_wireguard_key(args.force))?;
    if let Some(tunnel) = view.tunnel {
        output::line(&format!("This host's new public key is {}", tunnel.public_key))?;
    }
    Ok(())
}
