//! Simulates Docker's creation of a network one call at a time (`NewNetwork` in libnetwork).

use std::net::IpAddr;

use model::{Container, NetworkSpec};
use trunkline_engine::{
    CreationId, DOCKER_IPAM_LABEL, DOCKER_PROVISIONAL_LABEL, DefinedRanges, Error, PoolId, PoolRequest,
    RuntimeEndpoint, RuntimeNetwork,
};

use crate::fixture::cluster::TestHost;
use crate::fixture::spec;

#[derive(Debug, Clone, Copy)]
enum Call {
    Pool(usize),
    Gateway(usize),
    Create,
    Release,
}

/// A network's definition, and what Docker has received for it so far.
#[derive(Debug, Clone)]
pub(super) struct Creation {
    pub(super) name: &'static str,
    /// The pools of the definition, each with its gateway if the user has named one.
    defined: Vec<(PoolId, Option<IpAddr>)>,
    existing: Option<String>,
    spec: NetworkSpec,
    pub(super) must_fail: bool,
    /// The address space that Docker was given.
    pub(super) space: Option<CreationId>,
    pub(super) granted: Vec<PoolId>,
    gateways: Vec<IpAddr>,
    calls_made: usize,
}

impl Creation {
    /// Defines a network with `pools` such as `10.9.0.0/24,10.9.0.8/29 10.9.0.1`, where the last word is the gateway.
    pub(super) fn new(name: &'static str, pools: &[&str]) -> Self {
        let mut defined = Vec::new();
        for text in pools {
            let (pool, gateway) = text.split_once(' ').unwrap_or((text, ""));
            defined.push((pool.parse().unwrap(), gateway.parse().ok()));
        }
        Self {
            name,
            defined,
            existing: None,
            spec: spec("macvlan", "", &[], &[("parent", "eth0")]),
            must_fail: false,
            space: None,
            granted: Vec::new(),
            gateways: Vec::new(),
            calls_made: 0,
        }
    }

    pub(super) fn failing(mut self) -> Self {
        self.spec.options.insert("mtu".into(), "large".into());
        self.must_fail = true;
        self
    }

    pub(super) fn selecting(mut self) -> Self {
        self.existing = Some(self.name.into());
        self
    }

    /// Adds `-o name=NAME`.
    pub(super) fn named(mut self, name: &str) -> Self {
        self.spec.name = name.into();
        self
    }

    pub(super) fn with_docker_ipam(mut self, subnet: &str) -> Self {
        self.spec.labels.insert(DOCKER_IPAM_LABEL.into(), "default".into());
        self.spec.subnets.push(subnet.into());
        self
    }

    /// Returns a copy with a new address space, as Docker gets for each attempt.
    pub(super) fn begin(&self) -> Self {
        let space = (!self.defined.is_empty()).then(|| CreationId(fastrand::u64(..)));
        Self { space, ..self.clone() }
    }

    fn calls(&self) -> Vec<Call> {
        let pools = (0..self.defined.len()).flat_map(|index| [Call::Pool(index), Call::Gateway(index)]);
        pools.chain([Call::Create]).chain(self.must_fail.then_some(Call::Release)).collect()
    }

    pub(super) fn call_count(&self) -> usize {
        self.calls().len()
    }

    /// Makes Docker's next call.
    pub(super) fn step(&mut self, host: &TestHost) -> Result<(), Error> {
        let engine = host.engine();
        match self.calls()[self.calls_made] {
            Call::Pool(index) => {
                let (pool, _) = self.defined[index];
                let request = PoolRequest {
                    subnet: Some(pool.subnet.to_string()),
                    range: pool.range.map(|range| range.to_string()),
                    creation: self.space,
                    ..PoolRequest::default()
                };
                self.granted.push(engine.runtimes().request_pool(&request)?.id);
            }
            Call::Gateway(index) => {
                let gateway = engine.runtimes().request_address(&self.granted[index], self.defined[index].1, true)?;
                self.gateways.push(gateway.addr());
            }
            Call::Create if self.must_fail => drop(self.create(host).unwrap_err()),
            Call::Create => self.create(host)?,
            Call::Release => self.release_pools(host),
        }
        self.calls_made += 1;
        Ok(())
    }

    /// Makes the remaining calls.
    pub(super) fn finish(&mut self, host: &TestHost) {
        while self.calls_made < self.call_count() {
            self.step(host).unwrap();
        }
    }

    fn create(&self, host: &TestHost) -> Result<(), Error> {
        let mut spec = self.spec.clone();
        spec.subnets.extend(self.granted.iter().map(|pool| pool.subnet.to_string()));
        spec.gateways.extend(self.gateways.iter().map(ToString::to_string));
        if self.existing.is_none() && spec.name.is_empty() {
            spec.labels.insert(DOCKER_PROVISIONAL_LABEL.into(), String::new());
        }
        let network = RuntimeNetwork { id: self.id(host), existing: self.existing.clone(), spec, creation: self.space };
        host.engine().runtimes().bind_network(&network).map(drop)
    }

    fn release_pools(&self, host: &TestHost) {
        for (pool, gateway) in self.granted.iter().zip(&self.gateways) {
            host.engine().runtimes().release_address(pool, *gateway).unwrap();
            host.engine().runtimes().release_pool(pool).unwrap();
        }
    }

    pub(super) fn id(&self, host: &TestHost) -> String {
        format!("{}-{}", self.name, host.name)
    }

    pub(super) fn report_name(&self, host: &TestHost) {
        host.engine().runtimes().name_network(&self.id(host), &Container::field(self.name).unwrap()).unwrap();
    }

    pub(super) fn remove(&self, host: &TestHost) {
        self.release_pools(host);
        host.engine().runtimes().unbind_network(&self.id(host)).unwrap();
    }

    /// Returns the ranges that Docker's API shows for the network.
    pub(super) fn ranges(&self) -> DefinedRanges {
        let mut ranges = DefinedRanges::new();
        for (pool, _) in &self.defined {
            ranges.entry(pool.subnet).or_default().extend(pool.range);
        }
        for subnet in &self.spec.subnets {
            ranges.entry(subnet.parse().unwrap()).or_default();
        }
        ranges
    }

    /// Returns the ranges of the Trunkline network with this name.
    pub(super) fn actual_ranges(&self, host: &TestHost) -> DefinedRanges {
        let subnets = host.engine().network(self.name).unwrap().subnets;
        subnets.into_iter().map(|used| (used.subnet.prefix, used.subnet.ranges)).collect()
    }

    /// Asserts that the network has the definition's name, ranges and gateways.
    pub(super) fn assert_as_defined(&self, host: &TestHost, context: &str) {
        assert_eq!(self.actual_ranges(host), self.ranges(), "{}: {context}", self.name);
        for used in host.engine().network(self.name).unwrap().subnets {
            let Some(index) = self.defined.iter().position(|(pool, _)| pool.subnet == used.subnet.prefix) else {
                continue;
            };
            let gateway = self.defined[index].1.unwrap_or(self.gateways[index]);
            assert_eq!(used.subnet.gateway, Some(gateway), "{}: {context}", self.name);
        }
    }

    /// Starts a container with an address from the first pool, and returns that address.
    pub(super) fn start_container(&self, host: &TestHost, container: &str) -> IpAddr {
        let engine = host.engine();
        let address = engine.runtimes().request_address(&self.granted[0], None, false).unwrap();
        let request = RuntimeEndpoint { addr: address.to_string().parse().ok(), ..RuntimeEndpoint::default() };
        engine.runtimes().create_endpoint(&self.id(host), container, &request).unwrap();
        address.addr()
    }

    pub(super) fn assert_in_range(&self, address: IpAddr) {
        let ranges: Vec<_> = self.defined.iter().filter_map(|(pool, _)| pool.range).collect();
        assert!(ranges.is_empty() || ranges.iter().any(|range| range.contains(&address)), "{}: {address}", self.name);
    }
}
