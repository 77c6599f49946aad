//! Creates and removes overlay namespaces, each bind-mounted on a file as with `ip netns`.

use std::io;
use std::path::{Path, PathBuf};

use model::NamespaceId;
use plan::ObservedKind;
use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_bind_recursive, mount_change, unmount};
use rustix::net::netdevice::name_to_index;

use super::{Rtnl, delete, host, links, observe};
use crate::{Error, Limit, Namespace, SandboxPath, namespace};

/// Whether a sysctl must exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Required,
    Optional,
}

/// The sysctls of every overlay namespace, as (path under /proc/sys/net, value, whether it must exist).
///
/// - Reverse path filtering is off because the namespace routes between the network's subnets.
/// - Redirects are off because containers would follow them, and `ping` counts them as errors.
/// - Bridge netfilter is off because br_netfilter enables it in every new namespace (br_netfilter_hooks.c,
///   `br_netfilter_sysctl_init_net`), and overlays have no iptables rules.
///
/// The neighbor GC thresholds need no change: permanent entries do not count (net/core/neighbour.c, `neigh_alloc`).
const SETTINGS: [(&str, &str, Presence); 7] = [
    ("ipv4/conf/all/rp_filter", "0", Presence::Required),
    ("ipv4/conf/default/rp_filter", "0", Presence::Required),
    ("ipv4/conf/all/send_redirects", "0", Presence::Required),
    ("ipv4/conf/default/send_redirects", "0", Presence::Required),
    ("bridge/bridge-nf-call-iptables", "0", Presence::Optional),
    ("bridge/bridge-nf-call-ip6tables", "0", Presence::Optional),
    ("bridge/bridge-nf-call-arptables", "0", Presence::Optional),
];

/// The forwarding sysctls, and whether each must exist. They are always written, because a new namespace can inherit
/// them from the initial one (`net.core.devconf_inherit_init_net`).
const FORWARDING: [(&str, Presence); 2] =
    [("ipv4/ip_forward", Presence::Required), ("ipv6/conf/all/forwarding", Presence::Optional)];

/// The maximum number of mounts to remove from one file. Only other processes create more than one.
const MAX_STACKED_MOUNTS: usize = 8;

fn refused(op: &str, path: &Path, errno: Errno) -> Error {
    Error::refused(format!("{op} {}", path.display()), errno.raw_os_error())
}

impl Rtnl {
    pub(super) fn mount_namespace(&self, path: &Path, forwards: bool) -> Result<NamespaceId, Error> {
        let existing = namespace::identify(path, &self.context.boot).ok();
        self.release_replaced(path, existing.as_ref());
        if let Some(id) = existing {
            return Ok(id);
        }

        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)
                .map_err(|error| Error::io(format!("create directory {}", directory.display()), &error))?;
            share(directory)?;
        }

        match fs::unlink(path) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(errno) => return Err(refused("remove stale namespace file", path, errno)),
        }
        // O_EXCL avoids following a symlink or mounting over another process's file.
        let flags = OFlags::RDONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        fs::open(path, flags, Mode::RUSR | Mode::RGRP | Mode::ROTH).map_err(|errno| refused("create", path, errno))?;

        let result = self.create_mounted_namespace(path, forwards);
        if result.is_err() {
            let _ = fs::unlink(path);
        }
        result
    }

    fn create_mounted_namespace(&self, path: &Path, forwards: bool) -> Result<NamespaceId, Error> {
        in_new_namespace(path, forwards)?;
        namespace::identify(path, &self.context.boot)
    }

    /// Deletes a namespace's links, and then its mount and file. The kernel destroys namespaces asynchronously, so a
    /// VXLAN device left inside could block the reuse of its VNI.
    pub(super) fn remove_named_namespace(&self, path: &Path) -> Result<(), Error> {
        self.release_replaced(path, None);
        if let Ok(id) = namespace::identify(path, &self.context.boot) {
            self.close_sockets(&id);
            // Never delete the host's links, even if its namespace was mounted at this path.
            let host = self.context.host.identity(&self.context.boot)?;
            if id != host {
                self.clear(&SandboxPath { path: path.to_owned(), id })?;
            }
        }

        for _ in 0..MAX_STACKED_MOUNTS {
            match unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
                Ok(()) => {}
                // The file is not a mount point or does not exist.
                Err(Errno::INVAL | Errno::NOENT | Errno::NOTDIR) => break,
                Err(errno) => return Err(refused("unmount", path, errno)),
            }
        }

        match fs::unlink(path) {
            Ok(()) | Err(Errno::NOENT | Errno::NOTDIR) => Ok(()),
            Err(errno) => Err(refused("remove", path, errno)),
        }
    }

    /// Releases the overlay previously recorded at `path`, unless it is `current`.
    fn release_replaced(&self, path: &Path, current: Option<&NamespaceId>) {
        if let Some(earlier) = self.overlays.take_recorded(path)
            && Some(&earlier) != current
        {
            self.close_sockets(&earlier);
        }
    }

    /// Closes all sockets that would keep the namespace alive.
    pub(super) fn close_sockets(&self, id: &NamespaceId) {
        self.overlays.close_sockets(id);
        self.snoopers.close(id);
        self.context.link_indexes.remove_namespace(id);
        self.unwatch(id);
    }

    fn clear(&self, overlay: &SandboxPath) -> Result<(), Error> {
        let namespace = match self.context.sandbox(overlay) {
            Err(error) if error.is_namespace_gone() => return Ok(()),
            namespace => namespace?,
        };
        let _guard = namespace.enter()?;

        let mut socket = host::open_socket()?;
        let mut found = observe::links(&mut socket)?;
        found.retain(|link| link.kind != ObservedKind::Loopback);
        // Delete bridges last, because VXLAN devices and veths hold resources outside the namespace.
        found.sort_by_key(|link| (link.kind == ObservedKind::Bridge, link.index));

        let listener = delete::listen()?;
        for link in found {
            let request_socket = host::open_socket()?;
            match delete::delete(&self.context.deleters, request_socket, &listener, link.index) {
                Ok(()) => {}
                // Fallback devices such as `sit0` cannot be deleted and disappear with the namespace.
                Err(error) if error.errno == libc::EOPNOTSUPP => {}
                Err(error) => return Err(error.with_op(format!("link del {}", link.name))),
            }
        }
        Ok(())
    }

    pub(super) fn list_namespaces(&self, directory: &Path) -> Result<Vec<PathBuf>, Error> {
        let failed = |error: io::Error| Error::io(format!("list {}", directory.display()), &error);
        let entries = match std::fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed)?,
        };

        let mut found = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed)?;
            found.push(entry.path());
        }
        found.retain(|path| namespace::identify(path, &self.context.boot).is_ok());
        found.sort();
        Ok(found)
    }
}

/// Makes `directory` a shared mount, so that unmounts propagate to other mount namespaces. A copy of a mount left in a
/// service or container would keep the network namespace alive.
fn share(directory: &Path) -> Result<(), Error> {
    let flags = MountPropagationFlags::SHARED | MountPropagationFlags::REC;
    let failed = |errno| refused("enable shared mount propagation on", directory, errno);
    match mount_change(directory, flags) {
        // The directory is not a mount point yet.
        Err(Errno::INVAL) => {
            mount_bind_recursive(directory, directory).map_err(failed)?;
            mount_change(directory, flags).map_err(failed)
        }
        result => result.map_err(failed),
    }
}

/// Creates a namespace and mounts it on `path`.
fn in_new_namespace(path: &Path, forwards: bool) -> Result<(), Error> {
    let _guard = Namespace::enter_new()?;
    configure(forwards)?;
    mount_bind("/proc/thread-self/ns/net", path)
        .map_err(|errno| refused("mount network namespace on", path, errno).limited_by(Limit::Mounts))
}

/// Brings up `lo` and writes the sysctls in the calling thread's new namespace.
fn configure(forwards: bool) -> Result<(), Error> {
    let mut socket = host::open_socket()?;
    let lo = name_to_index(&socket, "lo").map_err(|errno| Error::refused("link set lo up", errno.raw_os_error()))?;
    socket.request(links::set_up(lo), 0).map_err(|error| error.with_op("link set lo up"))?;

    let forwarding = FORWARDING.map(|(key, presence)| (key, if forwards { "1" } else { "0" }, presence));
    for (key, value, presence) in forwarding.into_iter().chain(SETTINGS) {
        let file = Path::new("/proc/sys/net").join(key);
        match std::fs::write(&file, value) {
            Ok(()) => {}
            // The kernel lacks IPv6 or br_netfilter.
            Err(error) if presence == Presence::Optional && error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::io(format!("sysctl net.{}={value}", key.replace('/', ".")), &error)),
        }
    }
    Ok(())
}
