//! A read-only client for the parts of the Docker Engine API that reveal names and labels.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The timeout of each read. Docker accepts connections, but does not respond, until it has started its containers.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: u64 = 64 << 20;

/// The URL-encoded filter `{"type":["container","network"],"event":["create","connect","rename"]}`.
const EVENTS: &str = "/events?filters=%7B%22type%22:%5B%22container%22,%22network%22%5D,\
                      %22event%22:%5B%22create%22,%22connect%22,%22rename%22%5D%7D";

/// Deserializes `null`, which Go writes for an empty map or list, as the default value.
fn or_empty<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// A container in a listing. Docker serves listings from a snapshot, without locking containers.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ContainerSummary {
    pub(super) id: String,
    #[serde(deserialize_with = "or_empty")]
    names: Vec<String>,
    pub(super) state: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_empty")]
    pub(super) network_settings: NetworkSettings,
}

impl ContainerSummary {
    /// Returns the container's own name. Legacy links add names of the form `/PARENT/ALIAS`.
    pub(super) fn name(&self) -> Option<&str> {
        self.names.iter().map(|name| name.trim_start_matches('/')).find(|name| !name.contains('/'))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ContainerDetails {
    pub(super) id: String,
    pub(super) name: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) config: ContainerConfig,
    #[serde(deserialize_with = "or_empty")]
    pub(super) network_settings: NetworkSettings,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ContainerConfig {
    pub(super) hostname: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NetworkSettings {
    /// Keyed by the network's name or, until the container first starts, by whatever the user specified.
    #[serde(deserialize_with = "or_empty")]
    pub(super) networks: BTreeMap<String, EndpointSettings>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct EndpointSettings {
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
    #[serde(rename = "Aliases", deserialize_with = "or_empty")]
    pub(super) aliases: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NetworkDetails {
    pub(super) name: String,
    #[serde(deserialize_with = "or_empty")]
    pub(super) containers: BTreeMap<String, NetworkEndpoint>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NetworkEndpoint {
    /// The container's name.
    #[serde(rename = "Name")]
    pub(super) name: String,
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Event {
    #[serde(rename = "Type")]
    pub(super) object: String,
    pub(super) action: String,
    pub(super) actor: Actor,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Actor {
    #[serde(rename = "ID")]
    pub(super) id: String,
    #[serde(rename = "Attributes", deserialize_with = "or_empty")]
    pub(super) attributes: BTreeMap<String, String>,
}

/// An inspection of a container whose response is not needed, only its arrival.
pub(super) struct PendingInspection(UnixStream);

impl PendingInspection {
    /// Returns whether Docker has responded or closed the connection. Does not block.
    pub(super) fn is_answered(&self) -> bool {
        !(&self.0).read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

/// Sends each request on a new connection to Docker's socket.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) socket: PathBuf,
    /// Whether the last request timed out, other than one that may have waited for a container's lock.
    stalled: AtomicBool,
}

impl Client {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket, stalled: AtomicBool::new(false) }
    }

    /// Returns whether Docker has stopped responding, in which case plugin requests should not wait for it.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Lists the running containers, or `all` containers, newest first.
    pub(super) fn containers(&self, all: bool) -> io::Result<Vec<ContainerSummary>> {
        self.track(self.get(&format!("/containers/json?all={all}")))
    }

    /// Inspects a network. An endpoint is listed as soon as its driver has created it.
    pub(super) fn network(&self, id: &str) -> io::Result<NetworkDetails> {
        self.track(self.get(&format!("/networks/{id}")))
    }

    /// Inspects a container. Docker does not respond while it is starting or connecting the container.
    pub(super) fn container(&self, id: &str) -> io::Result<ContainerDetails> {
        self.get(&format!("/containers/{id}/json"))
    }

    /// Sends the request of [`Self::container`] without waiting for the response.
    pub(super) fn start_inspection(&self, id: &model::Name) -> io::Result<PendingInspection> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_nonblocking(true)?;
        stream.write_all(format!("GET /containers/{id}/json HTTP/1.0\r\n\r\n").as_bytes())?;
        Ok(PendingInspection(stream))
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> io::Result<T> {
        let stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let mut body = Vec::new();
        api::get(stream, path)?.take(MAX_RESPONSE_BYTES).read_to_end(&mut body)?;
        Ok(serde_json::from_slice(&body)?)
    }

    fn track<T>(&self, result: io::Result<T>) -> io::Result<T> {
        let timed_out = result.as_ref().is_err_and(|e| matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut));
        self.stalled.store(timed_out, Ordering::Relaxed);
        result
    }
}

/// Subscribes to the events that can change a name. Blocks until Docker responds. The events end with the connection.
pub(super) fn events(stream: UnixStream) -> io::Result<impl Iterator<Item = Event>> {
    let body = BufReader::new(api::get(stream, EVENTS)?);
    Ok(serde_json::Deserializer::from_reader(body).into_iter().map_while(Result::ok))
}
