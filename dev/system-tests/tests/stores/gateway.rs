//! Tests of the etcd backend through a gateway, with a real server behind it.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use store::gateway::{Client, Gateway, Rules};
use store::{Address, Commit, Endpoint, Error, Options, Store, Txn, conformance};
use testkit::{EtcdServer, StoreServer, until};

use crate::servers::{self, Load, Mirror, faults};

/// A gateway for one client, which may write any key.
struct Member {
    address: String,
    store: Arc<dyn Store>,
    servers: Vec<Endpoint>,
    connections: Mutex<Vec<TcpStream>>,
    /// Reviews wait for this lock.
    gate: Mutex<()>,
    started: AtomicUsize,
    finished: AtomicUsize,
}

impl Rules for Member {
    fn servers(&self) -> Result<Vec<Endpoint>, String> {
        Ok(self.servers.clone())
    }

    fn is_served(&self) -> bool {
        true
    }

    fn is_enrolled(&self, record: Option<&[u8]>) -> bool {
        record.is_none()
    }

    fn is_visible(&self, key: &str) -> bool {
        key != "hidden"
    }

    fn commit(&self, txn: Txn, _listing: &Mutex<()>) -> Result<Commit, Error> {
        self.started.fetch_add(1, Ordering::SeqCst);
        drop(self.gate.lock());
        let outcome = self.store.maintenance().unwrap().commit_unchecked(txn);
        self.finished.fetch_add(1, Ordering::SeqCst);
        outcome
    }
}

impl Member {
    fn start(etcd: &EtcdServer<'_>, options: &Options, tag: u64) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let Ok(Address::Etcd(servers)) = etcd.url().parse() else { panic!("{}", etcd.url()) };
        let member = Arc::new(Self {
            address: listener.local_addr().unwrap().to_string(),
            store: servers::open(&etcd.url(), options),
            servers: servers.endpoints,
            connections: Mutex::default(),
            gate: Mutex::default(),
            started: AtomicUsize::new(0),
            finished: AtomicUsize::new(0),
        });

        let gateway = Arc::new(Gateway::new(options).unwrap());
        let weak = Arc::downgrade(&member);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let Some(rules) = weak.upgrade() else { return };
                rules.connections.lock().push(socket.try_clone().unwrap());
                let client = Client { name: "client".into(), tag, enrollment: "revoked".into(), rules };
                let gateway = Arc::clone(&gateway);
                std::thread::spawn(move || gateway.serve(client, socket, None));
            }
        });
        member
    }

    fn connect(&self, options: &Options) -> Arc<dyn Store> {
        servers::open(&format!("etcd://{}", self.address), options)
    }

    /// Connects through `proxy`, which forwards only the first connection.
    fn connect_once(&self, proxy: &TcpListener) -> Arc<dyn Store> {
        let listener = proxy.try_clone().unwrap();
        let server = TcpStream::connect(&self.address).unwrap();
        std::thread::spawn(move || {
            let (client, _) = listener.accept().unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| std::io::copy(&mut &client, &mut &server));
                let _ = std::io::copy(&mut &server, &mut &client);
                let _ = client.shutdown(Shutdown::Both);
            });
        });
        servers::open(&format!("etcd://{}", proxy.local_addr().unwrap()), &options())
    }

    fn disconnect(&self) {
        for socket in self.connections.lock().drain(..) {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

fn options() -> Options {
    Options { client_name: "client".into(), timeout: conformance::TIMEOUT, ..Options::default() }
}

#[test]
fn gateway_passes_conformance_suite() {
    let etcd = EtcdServer::start().unwrap();
    let count = AtomicUsize::new(0);
    let current = Mutex::new(None);
    conformance::run(|| {
        let options = Options { prefix: format!("c/{}", count.fetch_add(1, Ordering::Relaxed)), ..options() };
        current.lock().insert(Member::start(&etcd, &options, 0)).connect(&options)
    });
}

#[test]
fn commits_watches_and_leases_survive_lost_connections() {
    let etcd = EtcdServer::start().unwrap();
    let members = [0, 0].map(|tag| Member::start(&etcd, &options(), tag));
    let store = servers::open(&format!("etcd://{},{}", members[0].address, members[1].address), &options());
    let lease = store.grant(Duration::from_hours(1)).unwrap();
    let mut mirror = Mirror::start(&*store, true);

    let load = Load::start(&store, 4);
    for member in members.iter().cycle().take(10) {
        load.wait_for_writes(10);
        member.disconnect();
    }
    faults::stop_and_verify(&*store, load, &mut mirror);

    for member in &members {
        member.connect(&options()).keep_alive(lease).unwrap();
    }
}

#[test]
fn fence_stops_a_review_that_outlasts_its_connection() {
    let etcd = EtcdServer::start().unwrap();
    let member = Member::start(&etcd, &options(), 0);
    let store = member.connect(&options());

    let gate = member.gate.lock();
    let pending = store.submit(Txn::new().put("late", ""));
    until!(member.started.load(Ordering::SeqCst) == 1);
    member.disconnect();
    assert!(pending.wait().unwrap_err().may_have_applied());
    assert_eq!(store.get("late"), Ok(None));

    drop(gate);
    until!(member.finished.load(Ordering::SeqCst) == 1);
    assert_eq!(store.get("late"), Ok(None));
}

#[test]
fn client_cannot_use_the_leases_or_fences_of_others() {
    let etcd = EtcdServer::start().unwrap();
    let [member, other] = [0, u64::MAX].map(|tag| Member::start(&etcd, &options(), tag));
    let store = member.connect(&options());

    for owner in [other.connect(&options()), Arc::clone(&member.store)] {
        let lease = owner.grant(Duration::from_hours(1)).unwrap();
        assert_eq!(store.keep_alive(lease), Err(Error::NoLease { lease }));
        assert_eq!(store.revoke(lease), Err(Error::NoLease { lease }));
        assert_eq!(store.commit(Txn::new().put_leased("k", "", lease)), Err(Error::NoLease { lease }));
        owner.keep_alive(lease).unwrap();
    }

    let renamed = member.connect(&Options { client_name: "other".into(), ..options() });
    assert!(matches!(renamed.commit(Txn::new().put("k", "")), Err(Error::Denied(_))));
}

#[test]
fn client_gets_no_hidden_key() {
    let etcd = EtcdServer::start().unwrap();
    let member = Member::start(&etcd, &options(), 0);
    let store = member.connect(&options());
    let mut watch = store.watch("", None).unwrap();

    member.store.commit(Txn::new().put("hidden", "").put("visible", "")).unwrap();
    assert_eq!(watch.recv().unwrap().events.len(), 1);
    assert_eq!(store.list("").unwrap().0.len(), 1);
    assert_eq!(store.get("hidden"), Ok(None));
}

#[test]
fn client_has_limited_watches_and_writes() {
    let etcd = EtcdServer::start().unwrap();
    let member = Member::start(&etcd, &options(), 0);
    let store = member.connect(&options());
    assert_eq!(store.maintenance().unwrap().check_space(), Ok(()));
    assert!(matches!(store.grant(Duration::from_hours(24)), Err(Error::Denied(_))));

    let mut watches: Vec<_> = (0..9).map(|_| store.watch("none/", None).unwrap()).collect();
    until!(watches.iter_mut().any(|watch| matches!(watch.try_recv(), Err(Error::Denied(_)))));

    let large = Txn::new().put("k", vec![0; 250_000]);
    let mut outcome = store.commit(large.clone());
    while outcome.is_ok() {
        outcome = store.commit(large.clone());
    }
    assert!(matches!(outcome, Err(Error::Denied(_))), "{outcome:?}");
    assert!(matches!(store.maintenance().unwrap().compact(1), Err(Error::Denied(_))));
    member.store.commit(large).unwrap();
}

#[test]
fn connection_at_the_limit_of_watches_closes_the_others() {
    let etcd = EtcdServer::start().unwrap();
    let member = Member::start(&etcd, &options(), 0);
    let start = member.store.commit(Txn::new().put("start", "")).unwrap().revision;
    let change = member.store.commit(Txn::new().put("k", "")).unwrap().revision;

    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let stores = [member.connect_once(&proxy), member.connect(&options())];
    let mut watches = Vec::new();
    for store in &stores {
        for _ in 0..8 {
            let mut watch = store.watch("k", Some(start)).unwrap();
            assert_eq!(watch.recv().unwrap().revision, change);
            watches.push(watch);
        }
    }
    until!(watches[0].disconnected_since().is_some());
}

#[test]
fn watch_cannot_get_the_same_change_twice() {
    let etcd = EtcdServer::start().unwrap();
    let member = Member::start(&etcd, &options(), 0);
    let store = member.connect(&options());
    let start = store.commit(Txn::new().put("start", "")).unwrap().revision;

    for overlapping in ["a/", "a/b/", "a/b/c/"] {
        let mut watch = store.watch("a/b/", Some(start)).unwrap();
        watch.scope().unwrap().add(overlapping, start);
        until!(matches!(watch.try_recv(), Err(Error::Denied(_))));
    }
}

#[test]
fn client_cannot_make_etcd_replay_a_large_history() {
    let etcd = EtcdServer::start().unwrap();
    let member = Member::start(&etcd, &options(), 0);
    let store = member.connect(&options());
    let mut revisions = Vec::new();
    for _ in 0..40 {
        revisions.push(store.commit(Txn::new().put("k", vec![0; 250_000])).unwrap().revision);
    }

    let mut old = store.watch("k", Some(revisions[0])).unwrap();
    assert!(matches!(old.recv(), Err(Error::Compacted { .. })));
    let mut recent = store.watch("k", Some(revisions[23])).unwrap();
    assert_eq!(recent.recv().unwrap().revision, revisions[24]);
}

#[test]
fn watches_that_together_exceed_the_memory_limit_all_finish() {
    let etcd = EtcdServer::start().unwrap();
    let member = Member::start(&etcd, &options(), 0);
    let store = member.connect(&options());
    let start = member.store.commit(Txn::new().put("start", "")).unwrap().revision;
    for index in 0..48 {
        member.store.commit(Txn::new().put(format!("large/{index}"), vec![0; 250_000])).unwrap();
    }

    let mut watches: Vec<_> = (0..7).map(|_| store.watch("large/", Some(start)).unwrap()).collect();
    for watch in &mut watches {
        let mut events = 0;
        while events < 48 {
            events += watch.recv().unwrap().events.len();
        }
    }
    assert_eq!(store.list("large/").unwrap().0.len(), 48);
}
