//! Starts queries between hosts, with the certificates that the host's mode provides.

use crate::commands::Cluster;
use crate::control::query::external::Port;
use crate::control::query::{FindHost, Host, Queries, Service};
use crate::error::Result;
use crate::node::Node;
use crate::trust::self_signed::SelfSigned;
use engine::Engine;
use std::sync::Arc;
use store::Store;

/// The file in the state directory that holds the certificate and key of a host with an external store.
const IDENTITY_FILE: &str = "host.pem";

/// The running queries. Dropping this closes their connections.
pub(super) struct Running {
    pub(super) queries: Arc<Queries>,
    /// The port of a host with an external store. In a managed cluster, the agent owns it.
    _port: Option<Port>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.queries.close();
    }
}

/// Returns `None` on a standalone host.
pub(super) fn start(
    cluster: &Cluster,
    node: Option<&Arc<Node>>,
    engine: &Arc<Engine>,
    shared: Option<Arc<dyn Store>>,
    service: Box<dyn Service>,
) -> Result<Option<Running>> {
    let Some(shared) = shared else { return Ok(None) };
    if let Some(node) = node {
        let find_host = publish(engine, shared, node.state().host.serial.to_string());
        return Ok(Some(Running { queries: Queries::new(node.clone(), find_host, service), _port: None }));
    }
    let identity = Arc::new(SelfSigned::load_or_create(&cluster.settings.state_dir.join(IDENTITY_FILE))?);
    let queries = Queries::new(identity.clone(), publish(engine, shared, identity.credential()), service);
    let engine = Arc::clone(engine);
    let port = Port::open(identity, Arc::clone(&queries), move || engine.vtep())?;
    Ok(Some(Running { queries, _port: Some(port) }))
}

/// Writes this host's credential to the store, and returns a function that reads those of the other hosts.
fn publish(engine: &Arc<Engine>, shared: Arc<dyn Store>, credential: String) -> FindHost {
    const PREFIX: &str = "credential/";
    let (weak, writer) = (Arc::downgrade(engine), Arc::clone(&shared));
    std::thread::spawn(move || {
        while let Some(hosts) = weak.upgrade().map(|engine| engine.cached_hosts()) {
            let put = |id| writer.commit(store::Txn::new().put(format!("{PREFIX}{id}/"), credential.as_str())).is_ok();
            if hosts.into_iter().any(|host| host.this && put(host.id)) {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
    });
    let (engine, known) = (Arc::clone(engine), parking_lot::Mutex::new(std::collections::BTreeMap::new()));
    Box::new(move |matches| {
        let record = |view: model::view::HostView| {
            let mut known = known.lock();
            if !known.contains_key(&view.id)
                && shared.health().reachable
                && let Ok(Some(entry)) = shared.get(&format!("{PREFIX}{}/", view.id))
            {
                known.insert(view.id.clone(), String::from_utf8_lossy(&entry.value).into_owned());
            }
            Some(Host { credential: known.get(&view.id).cloned(), id: view.id, name: view.name, vtep: view.vtep? })
        };
        engine.cached_hosts().into_iter().filter_map(record).find(|host| matches(host))
    })
}
