//! Tests a container that starts while the store fails, returns and fails again.

use std::thread;

use testkit::until;

use crate::containers::Client::{Cni, Docker26, Docker29, Podman};
use crate::containers::{TestContainer, TestNetwork};
use crate::fixture::cluster::{Cluster, TestHost};

const NETWORK: TestNetwork = TestNetwork { name: "n", driver: "overlay", subnets: &["10.9.0.0/24"], options: &[] };

/// Resumes a host's writes, so that a failed assertion does not wait forever for the paused thread.
struct ResumeOnDrop<'a>(&'a TestHost);

impl Drop for ResumeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.shared_writes.resume();
        self.0.local_writes.resume();
    }
}

/// Fails the paused write of an endpoint's record, and pauses the rollback that follows.
fn fail_attempt(host: &TestHost) {
    until("the host records the endpoint", || host.shared_writes.is_paused());
    host.disconnect_store();
    host.local_writes.pause_next("cache/endpoint/");
    host.shared_writes.resume();
    until("the host rolls the attempt back", || host.local_writes.is_paused());
}

#[test]
fn reserved_address_is_used_if_the_store_returns_only_briefly() {
    for client in [Podman, Cni, Docker26, Docker29] {
        let cluster = Cluster::new(1);
        let host = &cluster.hosts[0];
        NETWORK.create(&cluster.hosts);
        let mut web = TestContainer::new("web", client, NETWORK);
        let before = web.start(host).unwrap();
        web.stop(host);

        host.shared_writes.pause_next("endpoint/");
        let after = thread::scope(|scope| {
            let _resume = ResumeOnDrop(host);
            let start = scope.spawn(|| web.start(host));
            fail_attempt(host);

            // The second attempt finds the store back, so it does not yet fall back on the reservation.
            host.reconnect_store();
            host.shared_writes.pause_next("endpoint/");
            host.local_writes.resume();
            fail_attempt(host);
            host.local_writes.resume();
            start.join().unwrap()
        });
        assert_eq!(after.map_err(|error| error.to_string()), Ok(before), "{client:?}");
    }
}
