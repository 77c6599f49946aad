//! Follows changes of this host's underlay address while it is in a cluster.

use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use kernel::Kernel;

use crate::Error;
use crate::cluster::vtep::Address;
use crate::cluster::{gossip, vtep};
use crate::config::Config;
use crate::system::worker::{Worker, wait_for_stop};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Starts polling this host's address, and reports changes to the engine. A new address must be observed twice in a
/// row, because a DHCP renewal can briefly remove the interface's address.
pub(crate) fn start(
    config: Config,
    mut current: Address,
    engine: Arc<Engine>,
    kernel: Arc<dyn Kernel>,
    has_gossip: bool,
) -> Result<Worker, Error> {
    Worker::start("underlay-address", move |stopped| {
        let mut last = None;
        while !wait_for_stop(stopped, POLL_INTERVAL) {
            let observed = vtep::successor(&config, &*kernel, &current).filter(|observed| *observed != current);
            if observed == last
                && let Some(new) = observed.clone()
            {
                if (new.advertised, new.local) != (current.advertised, current.local) {
                    let gossip = has_gossip.then(|| gossip::advertised(&config, &new));
                    engine.set_address(new.advertised, new.local, gossip);
                }
                new.remember(&config);
                current = new;
            }
            last = observed;
        }
    })
}
