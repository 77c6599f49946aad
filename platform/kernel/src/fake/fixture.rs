//! Methods with which tests set up, modify and inspect a [`FakeKernel`].

use super::*;

impl FakeKernel {
    /// Adds a host NIC that is up, with carrier and an MTU of 1500. Returns its index.
    pub fn add_physical(&self, name: &str) -> u32 {
        self.add_host_link(name, ObservedKind::Physical)
    }

    /// Adds a host link of the given kind that is up, with carrier. Returns its index.
    pub fn add_host_link(&self, name: &str, kind: ObservedKind) -> u32 {
        let mut state = self.state();
        let mac = state.fresh_mac();
        let host = state.networks.entry(HOST).or_insert_with(Network::fresh);
        let index = host.free_index();

        let mut info = network::plain(index, name, kind, mac);
        info.up = true;
        info.carrier = true;
        host.links.insert(index, FakeLink::new(info.clone(), None));
        state.publish(&KernelEvent::LinkChanged(info));
        index
    }

    /// Adds a wireless host NIC. Returns its index.
    pub fn add_wireless(&self, name: &str) -> u32 {
        self.set_hardware(name, Hardware { wireless: true, ..Hardware::default() });
        self.add_physical(name)
    }

    /// Sets the value that [`Kernel::hardware`] returns for a link.
    pub fn set_hardware(&self, name: &str, hardware: Hardware) {
        self.state().hardware.insert(name.to_owned(), hardware);
    }

    /// Modifies a host link, such as its master, MTU or flags. Does nothing if the link does not exist.
    pub fn change_host_link(&self, name: &str, change: impl FnOnce(&mut LinkInfo)) {
        let mut state = self.state();
        let Some(link) = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name)) else { return };
        change(&mut link.info);
        if !link.info.up {
            link.exported.clear();
        }

        let info = link.info.clone();
        state.publish(&KernelEvent::LinkChanged(info));
    }

    /// Deletes a host link and its upper links, including those in sandboxes.
    pub fn remove_host_link(&self, name: &str) {
        let mut state = self.state();
        let index = state.networks.get(&HOST).and_then(|host| host.named(name)).map(|link| link.info.index);
        if let Some(index) = index {
            state.remove(HOST, index);
        }
    }

    /// Adds an address, and thereby its subnet route, to a host link.
    pub fn add_host_address(&self, name: &str, address: IpNet) {
        let mut state = self.state();
        if let Some(link) = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name)) {
            link.addresses.push(address);
        }
        state.publish(&KernelEvent::AddressesChanged);
    }

    /// Adds an alternative name to a host link.
    pub fn add_alternative_name(&self, link: &LinkName, name: &str) {
        self.state().alternative_names.insert(name.to_owned(), link.clone());
    }

    /// Removes all addresses and routes from a host link, as a network manager might.
    pub fn flush_host_addresses(&self, name: &str) {
        let mut state = self.state();
        if let Some(link) = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name)) {
            link.addresses.clear();
            link.routes.clear();
            link.exported.retain(|route| route.address.is_ipv6());
        }
        state.publish(&KernelEvent::AddressesChanged);
    }

    /// Deletes all exported routes of a host link at once, as a flap does before its event arrives.
    pub fn lose_exported_routes(&self, name: &str) {
        let mut state = self.state();
        if let Some(link) = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name)) {
            link.exported.clear();
        }
    }

    /// Adds a route through a host link.
    pub fn add_host_route(&self, name: &str, route: Route) {
        let mut state = self.state();
        if let Some(link) = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name)) {
            link.routes.push(route);
        }
    }

    /// Creates a namespace at `path`, replacing the path's previous target.
    pub fn add_namespace(&self, path: &Path) -> SandboxPath {
        self.add_user_namespace(path, 0)
    }

    /// Works like [`Self::add_namespace`], for a namespace that the user `uid` owns.
    pub fn add_user_namespace(&self, path: &Path, uid: u32) -> SandboxPath {
        let mut state = self.state();
        let inode = state.next_namespace | u64::from(uid) << USER_SHIFT;
        state.next_namespace += 1;
        state.networks.insert(inode, Network::fresh());
        state.paths.insert(path.to_owned(), inode);
        SandboxPath { path: path.to_owned(), id: namespace_id(inode) }
    }

    /// Discards all interfaces, namespaces and rules. Later namespaces get IDs that differ from all earlier ones.
    pub fn reboot(&self) {
        let mut state = self.state();
        let next_namespace = state.next_namespace;
        let next_mac = state.next_mac;
        *state = super::State { next_namespace, next_mac, ..Self::new().state.into_inner() };
    }

    /// Destroys a namespace with its paths and links, and notifies subscribers if it is watched.
    pub fn destroy_namespace(&self, id: &NamespaceId) {
        self.state().end(id.inode);
    }

    /// Destroys a namespace and immediately creates another with the same inode and path.
    pub fn recreate_namespace(&self, sandbox: &SandboxPath) {
        let mut state = self.state();
        state.end(sandbox.id.inode);
        state.networks.insert(sandbox.id.inode, Network::fresh());
        state.paths.insert(sandbox.path.clone(), sandbox.id.inode);
    }

    /// Deletes a link from a sandbox, as a process in the container might.
    pub fn remove_link(&self, id: &NamespaceId, name: &str) {
        let mut state = self.state();
        let index = state.networks.get(&id.inode).and_then(|network| network.named(name)).map(|link| link.info.index);
        if let Some(index) = index {
            state.remove(id.inode, index);
        }
    }

    /// Marks a link kind, `nftables`, `bpf`, `flow tables`, `wireguard-go` or `packet rewriting` as unsupported.
    pub fn set_unsupported(&self, kind: &str) {
        self.state().missing.insert(kind.to_owned());
    }

    /// Sends an event to every subscriber.
    pub fn emit(&self, event: &KernelEvent) {
        self.state().publish(event);
    }

    /// Returns the sysctls written for a link, with keys such as `ipv4/accept_local`.
    pub fn sysctls(&self, netns: &Netns, tag: LinkTag) -> BTreeMap<String, String> {
        let state = self.state();
        let network = state.netns(netns).ok().and_then(|key| state.networks.get(&key));
        let link = network.and_then(|network| network.links.values().find(|link| link.info.has_tag(tag)));
        link.map(|link| link.sysctls.clone()).unwrap_or_default()
    }

    /// Returns all announcements passed to [`Kernel::announce`].
    pub fn announced(&self) -> Vec<Announcement> {
        self.state().announced.clone()
    }

    /// Returns the call counters.
    pub fn counts(&self) -> Counts {
        self.state().counts
    }
}
