//! Starts and stops containers with the calls that each runtime's frontend makes to the engine.

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use model::request::EndpointSpec;
use model::{Container, Owner, Runtime};
use trunkline_engine::{Error, PoolId, RuntimeEndpoint, RuntimeNetwork};

use crate::fixture::cluster::TestHost;
use crate::fixture::spec;

/// A network that all runtimes use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TestNetwork {
    pub(crate) name: &'static str,
    pub(crate) driver: &'static str,
    pub(crate) subnets: &'static [&'static str],
    pub(crate) options: &'static [(&'static str, &'static str)],
}

impl TestNetwork {
    /// Creates the network, and a Docker network for it on each host.
    pub(crate) fn create(self, hosts: &[TestHost]) {
        hosts[0].engine().create_network(&spec(self.driver, self.name, self.subnets, self.options)).unwrap();
        for host in hosts {
            testkit::until!(host.has_network(self.name));
            let spec = spec(self.driver, "", self.subnets, &[]);
            let binding =
                RuntimeNetwork { id: self.docker_id(), existing: Some(self.name.into()), spec, creation: None };
            host.engine().runtimes().bind_network(&binding).unwrap();
        }
    }

    pub(crate) fn docker_id(self) -> String {
        format!("docker-{}", self.name)
    }

    pub(crate) fn uses_dhcp(self) -> bool {
        self.options.contains(&("dhcp", "true"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Client {
    Podman,
    Cni,
    /// Does not name the container, but the daemon finds it through Docker's API.
    Docker26,
    Docker29,
}

/// One of Docker's calls to its plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Leave,
    DeleteEndpoint,
    ReleaseAddress,
    RequestAddress,
    CreateEndpoint,
    Join,
}

pub(crate) const STOP: [Call; 3] = [Call::Leave, Call::DeleteEndpoint, Call::ReleaseAddress];
pub(crate) const START: [Call; 3] = [Call::RequestAddress, Call::CreateEndpoint, Call::Join];

/// Does what the daemon does when a restarted Docker sends `Plugin.Activate` to the IPAM driver.
pub(crate) fn activate_docker(host: &TestHost) {
    host.engine().runtimes().runtime_started(None);
}

/// A container, as its runtime knows it.
#[derive(Debug, Clone)]
pub(crate) struct TestContainer {
    pub(crate) name: String,
    pub(crate) client: Client,
    pub(crate) network: TestNetwork,
    pub(crate) static_address: Option<IpAddr>,
    /// The addresses that the latest start was given, even if it failed later.
    pub(crate) addresses: Vec<IpNet>,
    /// Docker's ID of the endpoint, which is new for each start.
    endpoint: String,
}

impl TestContainer {
    pub(crate) fn new(name: &str, client: Client, network: TestNetwork) -> Self {
        Self { name: name.into(), client, network, static_address: None, addresses: vec![], endpoint: String::new() }
    }

    pub(crate) fn is_docker(&self) -> bool {
        matches!(self.client, Client::Docker26 | Client::Docker29)
    }

    /// Makes one attempt to start the container.
    pub(crate) fn start(&mut self, host: &TestHost) -> Result<Vec<IpNet>, Error> {
        self.addresses.clear();
        if !self.is_docker() {
            self.addresses = host.attach_as(self.network.name, &self.name, self.endpoint_spec())?.addresses;
            return Ok(self.addresses.clone());
        }

        let lock = host.docker_network_lock(self.network.name);
        let guard = lock.lock().unwrap();
        self.call_or_stop(host, Call::RequestAddress)?;
        self.call_or_stop(host, Call::CreateEndpoint)?;
        drop(guard);

        self.call_or_stop(host, Call::Join)?;
        host.engine().runtimes().name_endpoint(&self.endpoint, &self.identity(), &[], None).ok();
        Ok(self.addresses.clone())
    }

    fn call_or_stop(&mut self, host: &TestHost, call: Call) -> Result<(), Error> {
        let outcome = self.call(host, call);
        if outcome.is_err() {
            self.stop(host);
        }
        outcome
    }

    /// Stops the container. Like the runtimes, it ignores errors.
    pub(crate) fn stop(&mut self, host: &TestHost) {
        if !self.is_docker() {
            host.detach(self.network.name, &self.name).ok();
            return;
        }
        for call in STOP {
            self.call(host, call).ok();
        }
    }

    /// Removes a stopped container that was run with `--rm`. Only Docker reports that.
    pub(crate) fn remove(&self, host: &TestHost) {
        if self.is_docker() {
            host.engine().runtimes().container_removed(&self.name, true);
        }
    }

    /// Cleans up like a Docker that was killed before it saw the response to `last`, and has started again.
    pub(crate) fn clean_up_after(&mut self, host: &TestHost, last: Call) {
        // Docker stores an endpoint after `CreateEndpoint`, and forgets it before `DeleteEndpoint`.
        if matches!(last, Call::Leave | Call::Join) {
            self.stop(host);
        }
    }

    pub(crate) fn call(&mut self, host: &TestHost, call: Call) -> Result<(), Error> {
        let engine = host.engine();
        match call {
            Call::RequestAddress => self.request_addresses(host),
            Call::CreateEndpoint => engine
                .runtimes()
                .create_endpoint(&self.network.docker_id(), &self.endpoint, &self.docker_request())
                .map(drop),
            Call::Join => {
                engine.runtimes().join_endpoint(&self.endpoint, &Path::new("/run/netns").join(&self.endpoint)).map(drop)
            }
            Call::Leave => engine.runtimes().leave_endpoint(&self.endpoint),
            Call::DeleteEndpoint => engine.runtimes().delete_endpoint(&self.endpoint),
            Call::ReleaseAddress => self.release_addresses(host),
        }
    }

    fn request_addresses(&mut self, host: &TestHost) -> Result<(), Error> {
        self.addresses.clear();
        self.endpoint = format!("{:016x}", fastrand::u64(..)).repeat(4);

        for subnet in self.network.subnets {
            let pool: PoolId = subnet.parse().unwrap();
            let wanted = self.static_address.filter(|address| pool.subnet.contains(address));
            let mut request = self.docker_request();
            // The daemon does not ask Docker's API about a static address.
            if wanted.is_some() && !request.is_named {
                request.candidates.clear();
            }

            let address = match wanted {
                Some(IpAddr::V4(wanted)) if self.network.uses_dhcp() => {
                    host.engine().runtimes().request_static_address(&self.network.docker_id(), wanted)?
                }
                _ if self.network.uses_dhcp() => {
                    host.engine().runtimes().lease_address(&self.network.docker_id(), &request)?.into()
                }
                _ => host.engine().runtimes().request_container_address(&pool, wanted, &request.candidates)?,
            };
            self.addresses.push(address);
        }
        Ok(())
    }

    fn release_addresses(&self, host: &TestHost) -> Result<(), Error> {
        let mut outcome = Ok(());
        for (subnet, address) in self.network.subnets.iter().zip(&self.addresses) {
            if self.network.uses_dhcp() {
                host.engine().runtimes().cancel_lease(&self.network.docker_id(), address.addr());
            } else if let Err(error) =
                host.engine().runtimes().release_address(&subnet.parse().unwrap(), address.addr())
            {
                outcome = Err(error);
            }
        }
        outcome
    }

    fn identity(&self) -> Container {
        Container { id: Container::field(&self.name), name: Container::field(&self.name), ..Container::default() }
    }

    fn docker_request(&self) -> RuntimeEndpoint {
        let is_named = self.client == Client::Docker29;
        let mut request = RuntimeEndpoint { candidates: vec![self.identity()], is_named, ..RuntimeEndpoint::default() };
        for address in &self.addresses {
            match *address {
                IpNet::V4(address) => request.addr = Some(address),
                IpNet::V6(address) => request.addrv6 = Some(address),
            }
        }
        request
    }

    fn endpoint_spec(&self) -> EndpointSpec {
        let runtime = if self.client == Client::Cni { Runtime::Cni } else { Runtime::Podman };
        EndpointSpec {
            owner: Some(Owner { runtime, container: self.name.clone(), ifname: "eth0".into() }),
            container: self.identity(),
            ip: self.static_address.filter(IpAddr::is_ipv4).map(|address| address.to_string()),
            ip6: self.static_address.filter(IpAddr::is_ipv6).map(|address| address.to_string()),
            ..EndpointSpec::default()
        }
    }
}

/// `docker_calls::recording` in the system tests has made this recording, and compares it with the Docker it is given.
#[test]
fn simulated_docker_makes_the_calls_of_docker_29() {
    const RECORDING: &str = include_str!("../../../dev/system-tests/recordings/docker-29.jsonl");
    let mut by_address: std::collections::BTreeMap<String, Vec<Call>> = Default::default();
    let mut addresses = std::collections::BTreeMap::new();
    let mut is_locked = false;

    for line in RECORDING.lines() {
        let entry: serde_json::Value = serde_json::from_str(line).unwrap();
        let method = entry["method"].as_str().unwrap_or_default();
        let Some(call) = START.into_iter().chain(STOP).find(|call| method.ends_with(&format!(".{call:?}"))) else {
            continue;
        };

        let body = &entry["body"];
        let text = |value: &serde_json::Value| value.as_str().unwrap().split('/').next().unwrap().to_owned();
        if call == Call::RequestAddress {
            assert!(body["Options"]["com.docker.network.endpoint.name"].is_string(), "{line}");
            assert!(!is_locked, "Docker has asked for two addresses at once: {line}");
            is_locked = true;
        } else if call == Call::CreateEndpoint {
            assert!(is_locked, "{line}");
            is_locked = false;
            let address = text(&body["Interface"]["Address"]);
            by_address.entry(address.clone()).or_default().extend([Call::RequestAddress, call]);
            addresses.insert(text(&body["EndpointID"]), address);
        } else if call == Call::ReleaseAddress {
            by_address.get_mut(&text(&body["Address"])).unwrap().push(call);
        } else {
            by_address.get_mut(&addresses[&text(&body["EndpointID"])]).unwrap().push(call);
        }
    }

    assert!(by_address.len() > 2);
    for calls in by_address.values() {
        assert_eq!(*calls, [START, STOP].concat().repeat(calls.len().div_ceil(6)));
    }
}
