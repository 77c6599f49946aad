//! Tests the query protocol on loopback addresses, with self-signed certificates.

use std::net::{IpAddr, TcpListener};
use std::sync::Barrier;
use std::time::Duration;

use model::ErrorCode;

use super::external::Port;
use super::server::MAX_SESSIONS_PER_HOST;
use super::*;
use crate::CLUSTER_PORT;
use crate::error::Error;
use crate::system::{in_parallel, random};
use crate::trust::self_signed::SelfSigned;

const TIMEOUT: Duration = Duration::from_secs(60);

type Records = Arc<Mutex<Vec<Host>>>;

struct TestService(Barrier);

impl Service for TestService {
    fn handle(&self, caller: &str, name: &str, body: &[u8], sink: Sink<'_>) -> Result<Vec<u8>> {
        match name {
            "caller" => Ok(caller.into()),
            "thread" => Ok(format!("{:?}", std::thread::current().id()).into()),
            "escape" => Ok(serde_json::to_vec("a\u{1b}[2J\r\u{7f}\u{9b}\n\\u é")?),
            "large" => Ok(vec![b' '; frame::MAX_RESPONSE_BYTES as usize + 1]),
            "barrier" => Ok(vec![b'0' + u8::from(self.0.wait().is_leader())]),
            _ => loop {
                sink(body).map_err(|error| Error::new(ErrorCode::PermissionDenied, error.to_string()))?;
            },
        }
    }
}

/// A host with its own view of the host records.
struct TestHost {
    record: Host,
    records: Records,
    identity: Arc<SelfSigned>,
    queries: Arc<Queries>,
    port: Option<Port>,
}

impl TestHost {
    fn new(name: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [a, b, c] = random().unwrap();
        let identity = Arc::new(SelfSigned::load_or_create(&directory.path().join("host.pem")).unwrap());
        let id = HostId::from_entropy(random().unwrap());
        let vtep = IpAddr::from([127, a | 1, b, c & 0x7f | 1]);
        let record = Host {
            id,
            name: name.into(),
            vtep,
            gossip: None,
            underlay_mtu: 1500,
            version: String::new(),
            registered: model::Timestamp(0),
            machine: None,
            credential: Some(identity.credential()),
            nat: None,
            shutdown: None,
        };
        let records = Records::default();
        let (queries, port) = Self::listen(&identity, &records, vtep);
        Self { record, records, identity, queries, port: Some(port) }
    }

    fn listen(identity: &Arc<SelfSigned>, records: &Records, address: IpAddr) -> (Arc<Queries>, Port) {
        let records = Arc::clone(records);
        let find: FindHost = Box::new(move |matches| records.lock().iter().find(|host| matches(host)).cloned());
        let queries = Queries::new(identity.clone(), find, Box::new(TestService(Barrier::new(MAX_SESSIONS_PER_HOST))));
        (Arc::clone(&queries), Port::open(Arc::clone(identity), queries, move || Some(address)).unwrap())
    }

    fn stop(&mut self) {
        self.queries.close();
        self.port = None;
    }

    fn call(&self, other: &Self, name: &str) -> Result<Vec<u8>> {
        self.queries.call(&other.record.id, name, b"{}", TIMEOUT, None)
    }
}

fn pair() -> (TestHost, TestHost) {
    let a = TestHost::new("a");
    let b = TestHost::new("b");
    a.records.lock().push(b.record.clone());
    b.records.lock().push(a.record.clone());
    (a, b)
}

#[test]
fn connection_is_reused_and_survives_a_restart() {
    let (a, mut b) = pair();
    assert_eq!(a.call(&b, "thread").unwrap(), a.call(&b, "thread").unwrap());
    b.stop();
    let (_queries, _port) = TestHost::listen(&b.identity, &b.records, b.record.vtep);
    assert_eq!(a.call(&b, "caller").unwrap(), a.record.id.as_str().as_bytes());
}

#[test]
fn both_sides_check_the_current_record_for_every_request() {
    type Change = fn(&mut Vec<Host>);
    let remove: Change = Vec::clear;
    let replace: Change = |hosts| hosts[0].credential = Some("other".into());
    for (on_server, change, code) in [
        (true, remove, ErrorCode::PermissionDenied),
        (true, replace, ErrorCode::PermissionDenied),
        (false, remove, ErrorCode::HostNotFound),
        (false, replace, ErrorCode::ClusterUnreachable),
    ] {
        let (a, b) = pair();
        a.call(&b, "caller").unwrap();
        change(&mut if on_server { &b } else { &a }.records.lock());
        assert_eq!(a.call(&b, "caller").unwrap_err().code, code, "open connection");
        a.queries.pool.clear();
        assert_eq!(a.call(&b, "caller").unwrap_err().code, code, "new connection");
    }
}

#[test]
fn stream_ends_when_its_client_is_removed() {
    let (a, b) = pair();
    let mut sink = |chunk: &[u8]| {
        assert_eq!(chunk, b"chunk");
        b.records.lock().clear();
        Ok(())
    };
    let error = a.queries.call(&b.record.id, "stream", b"chunk", TIMEOUT, Some(&mut sink)).unwrap_err();
    assert_eq!(error.code, ErrorCode::PermissionDenied);
}

#[test]
fn error_names_the_port_of_a_closed_or_silent_host() {
    let (a, mut b) = pair();
    b.stop();
    let call = || a.queries.call(&b.record.id, "caller", b"{}", Duration::from_millis(200), None).unwrap_err();
    let refused = call();
    let _silent = TcpListener::bind((b.record.vtep, CLUSTER_PORT)).unwrap();
    for error in [refused, call()] {
        assert_eq!(error.code, ErrorCode::ClusterUnreachable);
        assert!(error.message.contains("host b"), "{error}");
        assert!(error.message.contains("ports 7947, 7948 and 7949"), "{error}");
    }
}

#[test]
fn responses_are_bounded_and_contain_no_escape_sequences() {
    let (a, b) = pair();
    assert_eq!(a.call(&b, "large").unwrap_err().code, ErrorCode::LimitExceeded);
    assert_eq!(a.call(&b, "stream").unwrap_err().code, ErrorCode::ClusterUnreachable);
    let text: String = serde_json::from_slice(&a.call(&b, "escape").unwrap()).unwrap();
    assert_eq!(text, "a\u{fffd}[2J?????\n\\u é");
}

#[test]
fn host_serves_more_concurrent_queries_than_anonymous_connections() {
    let (a, b) = pair();
    let call = |_: &()| crate::system::retry(TIMEOUT, || a.call(&b, "barrier"));
    assert!(in_parallel(&[(); MAX_SESSIONS_PER_HOST], call).iter().all(Result::is_ok));
}
