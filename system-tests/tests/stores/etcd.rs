//! Tests of the etcd backend against a real server.

use std::sync::atomic::{AtomicUsize, Ordering};

use store::{Address, Options, conformance, open};
use testkit::{EtcdServer, StoreServer};

#[test]
fn backend_passes_conformance_suite() {
    let server = EtcdServer::start().unwrap();
    let address: Address = server.url().parse().unwrap();
    let count = AtomicUsize::new(0);
    conformance::run(|| {
        let prefix = format!("c/{}", count.fetch_add(1, Ordering::Relaxed));
        open(&address, &Options { prefix, ..Options::default() }).unwrap()
    });
}
