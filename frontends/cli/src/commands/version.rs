//! `trunkline version`.

use api::call;

use crate::error::Error;
use crate::output;
use crate::session::Session;

/// Prints the client and daemon versions.
pub(crate) fn run(session: &Session) -> Result<u8, Error> {
    output::line(&format!("Client:  {}", env!("CARGO_PKG_VERSION")))?;
    let daemon = session.daemon()?.send(&call::version())?;
    output::line(&format!("Daemon:  {}", daemon.version))?;
    Ok(0)
}
