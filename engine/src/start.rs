//! The start of an engine: records are read, what a crash cut short is undone, the kernel follows, and threads begin.

use crate::cluster::{copied_state, follow, hints, hosts};
use crate::driver::{dhcp_renewal, lan_probe};
use crate::integrity::{guard, scan};
use crate::parts::this_host::{self, ThisHost};
use crate::repair::watch;
use crate::{Engine, EngineConfig, Error};
use kernel::Kernel;
use std::path::Path;
use std::sync::Arc;
use store::Store;

impl Engine {
    /// Reads the store, settles what a crash cut short, makes the kernel follow, and begins to watch it.
    /// Running traffic is not touched: what is as declared is left alone.
    ///
    /// # Errors
    ///
    /// The kernel or this host's own store cannot be read, or the state directory is a copy of another host's that
    /// lives. A shared store that is away is no error.
    pub fn open(config: EngineConfig, kernel: Arc<dyn Kernel>, local: Arc<dyn Store>) -> Result<Arc<Self>, Error> {
        let host = kernel
            .namespace(Path::new("/proc/thread-self/ns/net"))
            .map_err(Error::kernel("inspect", "the host's namespace"))?;
        // Before anything is looked at: what changes meanwhile is heard afterwards.
        let heard = kernel.events().map_err(Error::kernel("watch", "host interfaces"))?;
        scan::restore_host_id(local.as_ref())?;
        if let Some(shared) = &config.shared {
            copied_state::look(shared.as_ref(), local.as_ref(), &host, config.lease_ttl)?;
        }
        let me = this_host::identity(local.as_ref())?;
        let audit_every = config.audit_every;
        let this_host = ThisHost::new(me, host, &config);
        let config = EngineConfig { shared: config.shared.map(guard::wrap), ..config };
        let guarded = guard::wrap(Arc::clone(&local));
        let engine = Arc::new(Self::new(config, this_host, kernel, guarded, local, heard.close_guard())?);
        engine.look_at_own_addresses()?;
        scan::quarantine(&engine)?;
        engine.recover()?;
        let networks: Vec<_> = {
            let state = engine.state();
            // Of the others it is not known who is on them.
            let known = |n: &&model::Network| !state.sync.shared || state.sync.followed.covers_network(&n.id);
            state.ready_networks().filter(known).cloned().collect()
        };
        networks.iter().for_each(|network| engine.probe_soon(network));
        engine.threads.keep(vec![
            watch::start(&engine, heard, audit_every)?,
            lan_probe::start(&engine)?,
            dhcp_renewal::start(&engine)?,
        ]);
        if engine.is_shared() {
            engine.threads.keep(vec![
                follow::start(&engine)?,
                hosts::start(&engine)?,
                hosts::start_failure_detector(&engine)?,
            ]);
            engine.threads.keep(hints::start(&engine)?);
        }
        Ok(engine)
    }
}
