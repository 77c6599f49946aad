use std::sync::{Arc, Barrier};
use std::time::Duration;

use model::Network;

use crate::Error;
use crate::context::Context;
use crate::managers::Manager;
use crate::testing::test_host::TestHost;

/// Announces that the removal of a network has begun, and then delays it.
struct SlowRemoval(Barrier);

impl Manager for SlowRemoval {
    fn remove_network(&self, _cx: &Context, _network: &Network) -> Result<(), Error> {
        self.0.wait();
        std::thread::sleep(Duration::from_millis(100));
        Ok(())
    }
}

#[test]
fn creation_waits_for_the_removal_of_a_network_with_the_same_name() {
    let mut host = TestHost::new();
    let manager = Arc::new(SlowRemoval(Barrier::new(2)));
    host.add_manager(manager.clone());
    let old = host.network("overlay", "n", &[]);
    std::thread::scope(|scope| {
        scope.spawn(|| host.engine.remove_network("n").unwrap());
        manager.0.wait();
        assert_ne!(host.network("overlay", "n", &[]).id, old.id);
    });
}
