//! How tests furnish the fake's host and sandboxes, take them away again, and see what was asked.

use super::*;

impl FakeKernel {
    /// A network card of the host, up, with a carrier, MTU 1500. Returns its index.
    pub fn add_physical(&self, name: &str) -> u32 {
        self.add_host_link(name, SeenKind::Physical)
    }

    /// A link of the host of any kind, up, with a carrier. Returns its index.
    pub fn add_host_link(&self, name: &str, kind: SeenKind) -> u32 {
        let mut state = self.state();
        let mac = state.fresh_mac();
        let host = state.networks.entry(HOST).or_insert_with(Network::fresh);
        let index = host.free_index();
        let mut info = network::plain(index, name, kind, mac);
        (info.up, info.carrier) = (true, true);
        host.links.insert(index, FakeLink::new(info.clone(), None));
        state.tell(&KernelEvent::LinkChanged(info));
        index
    }

    /// A wireless card of the host.
    pub fn add_wireless(&self, name: &str) -> u32 {
        self.set_hardware(name, Hardware { wireless: true, ..Hardware::default() });
        self.add_physical(name)
    }

    /// What [`Kernel::hardware`] tells of a link.
    pub fn set_hardware(&self, name: &str, hardware: Hardware) {
        self.state().hardware.insert(name.to_owned(), hardware);
    }

    /// Changes a link of the host, e.g. its master, MTU or flags. Nothing happens if it is not there.
    pub fn change_host_link(&self, name: &str, change: impl FnOnce(&mut LinkInfo)) {
        let mut state = self.state();
        let link = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name));
        let changed = link.map(|link| {
            change(&mut link.info);
            link.info.clone()
        });
        changed.into_iter().for_each(|info| state.tell(&KernelEvent::LinkChanged(info)));
    }

    /// Takes a link of the host away, with everything on it, in sandboxes too.
    pub fn remove_host_link(&self, name: &str) {
        let mut state = self.state();
        let index = state.networks.get(&HOST).and_then(|host| host.named(name)).map(|link| link.info.index);
        index.into_iter().for_each(|index| state.remove(HOST, index));
    }

    /// An address and a route of a host's link, as somebody else would put them there.
    pub fn add_host_address(&self, name: &str, address: IpNet) {
        let mut state = self.state();
        if let Some(link) = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name)) {
            link.addresses.push(address);
        }
        state.tell(&KernelEvent::AddressesChanged);
    }

    /// Gives a link of the host an alternative name.
    pub fn add_alternative_name(&self, link: &LinkName, name: &str) {
        self.state().alternative_names.insert(name.to_owned(), link.clone());
    }

    /// Removes all addresses of a link of the host, as a network manager may.
    pub fn flush_host_addresses(&self, name: &str) {
        let mut state = self.state();
        if let Some(link) = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name)) {
            link.addresses.clear();
            link.routes.clear();
        }
        state.tell(&KernelEvent::AddressesChanged);
    }

    /// A route of the host by one of its links.
    pub fn add_host_route(&self, name: &str, route: Route) {
        let mut state = self.state();
        if let Some(link) = state.networks.get_mut(&HOST).and_then(|host| host.named_mut(name)) {
            link.routes.push(route);
        }
    }

    /// A fresh namespace at a path, instead of what the path led to before.
    pub fn add_namespace(&self, path: &Path) -> SandboxPath {
        let mut state = self.state();
        let inode = state.next_namespace;
        state.next_namespace += 1;
        state.networks.insert(inode, Network::fresh());
        state.paths.insert(path.to_owned(), inode);
        SandboxPath { path: path.to_owned(), id: namespace_id(inode) }
    }

    /// The end of a namespace, as of its last process: its paths and links go, and who watches is told.
    pub fn end_namespace(&self, id: &NamespaceId) {
        self.state().end(id.inode);
    }

    /// The end of a namespace whose inode, and path, the next one has before anybody is told.
    pub fn renew_namespace(&self, sandbox: &SandboxPath) {
        let mut state = self.state();
        state.end(sandbox.id.inode);
        state.networks.insert(sandbox.id.inode, Network::fresh());
        state.paths.insert(sandbox.path.clone(), sandbox.id.inode);
    }

    /// Takes a link away in a sandbox, as its owner may.
    pub fn remove_link(&self, id: &NamespaceId, name: &str) {
        let mut state = self.state();
        let index = state.networks.get(&id.inode).and_then(|network| network.named(name)).map(|link| link.info.index);
        index.into_iter().for_each(|index| state.remove(id.inode, index));
    }

    /// A kind of link that this kernel cannot make.
    pub fn lacks(&self, kind: &str) {
        self.state().missing.insert(kind.to_owned());
    }

    /// Tells every subscriber of an event.
    pub fn emit(&self, event: &KernelEvent) {
        self.state().tell(event);
    }

    /// The settings that were written on a link: `ipv4/accept_local` and the like.
    pub fn sysctls(&self, place: &Place, tag: LinkTag) -> BTreeMap<String, String> {
        let state = self.state();
        let network = state.place(place).ok().and_then(|key| state.networks.get(&key));
        let link = network.and_then(|network| network.links.values().find(|link| link.info.has_tag(tag)));
        link.map(|link| link.sysctls.clone()).unwrap_or_default()
    }

    /// Everything that was announced.
    pub fn announced(&self) -> Vec<Announcement> {
        self.state().announced.clone()
    }

    /// How often what was asked.
    pub fn counts(&self) -> Counts {
        self.state().counts
    }
}
