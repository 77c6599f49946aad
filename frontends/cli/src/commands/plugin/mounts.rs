//! Checks the plugin's environment, and connects its file system to the host's.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use model::Installation;
use rustix::fs::CWD;
use rustix::mount::{self, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const CLONE: OpenTreeFlags = OpenTreeFlags::OPEN_TREE_CLONE.union(OpenTreeFlags::OPEN_TREE_CLOEXEC);

/// Makes the CLI available on the host until it is dropped. Left mounted, it would keep Docker's disk busy.
pub(super) struct Cli;

impl Drop for Cli {
    fn drop(&mut self) {
        let _ = mount::unmount(Installation::PLUGIN_FILES, UnmountFlags::DETACH);
    }
}

/// Prepares the plugin's mounts. Fails if the plugin cannot work on this host. The process must have only one thread.
pub(super) fn prepare() -> io::Result<Cli> {
    let own = read_mountinfo("/proc/self")?;
    let not_in_plugin = || io::Error::other("this command runs only inside the Docker plugin");
    let run = find(&own, "/host/run").ok_or_else(not_in_plugin)?;
    let propagated = find(&own, "/mnt").ok_or_else(not_in_plugin)?;

    // The parent is containerd's shim, which sees the same files as Docker.
    let parent = format!("/proc/{}", std::os::unix::process::parent_id());
    let host = read_mountinfo(&parent)?;
    let plugin = File::open("/proc/self/ns/mnt")?;
    enter(&File::open(format!("{parent}/ns/mnt"))?)?;
    if !matches!(Installation::detect(Path::exists), Installation::Plugin | Installation::Manual) {
        return Err(io::Error::other("Trunkline is already installed on this host; hint: remove one of the two"));
    }

    // Without propagation, the overlays' namespaces would disappear with the plugin, and take containers' interfaces.
    let is_shared = run.peers.is_some() && parse(&host).any(|mount| mount.peers == run.peers);
    let shared_run = if is_shared { None } else { Some(share_run()?) };

    // This mount is DATA_ROOT/plugins/ID/propagated-mount on the host.
    let source = parse(&host).find(|mount| mount.root == propagated.root && mount.path.ends_with("/propagated-mount"));
    let source = PathBuf::from(source.map(|mount| mount.path.replace("\\040", " ")).unwrap_or_default());
    let data_root = source.ancestors().nth(3).ok_or_else(|| io::Error::other("Docker's data directory not found"))?;
    check_name(&source.with_file_name("config.json"))?;
    let mut trees = open_trees(data_root)?;
    if let Some(run) = shared_run {
        trees.push(run);
    }

    enter(&plugin)?;
    for (tree, path) in trees {
        fs::create_dir_all(&path)?;
        mount::move_mount(tree, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    }

    // Docker makes /proc/sys read-only, which breaks overlays, and gives / a mode that excludes etcd's user.
    mount::unmount("/proc/sys", UnmountFlags::DETACH)?;
    fs::set_permissions("/", Permissions::from_mode(0o755))?;

    DirBuilder::new().recursive(true).mode(0o711).create(format!("/host{}", Installation::PLUGIN_FILES))?;
    // A plugin that was killed has left its mount behind.
    drop(Cli);
    mount::mount_bind("/opt/trunkline", Installation::PLUGIN_FILES)?;
    Ok(Cli)
}

/// Moves this process into a mount namespace.
fn enter(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?)
}

/// Makes the host's /run a shared mount, and returns a peer of it with its path in the plugin.
fn share_run() -> io::Result<(OwnedFd, PathBuf)> {
    mount::mount_change("/run", MountPropagationFlags::SHARED)
        .map_err(|errno| io::Error::other(format!("failed to share /run: {errno}; hint: it must be a mount point")))?;
    let tree = mount::open_tree(CWD, "/run", CLONE | OpenTreeFlags::AT_RECURSIVE)?;
    Ok((tree, "/host/run".into()))
}

/// Fails if the plugin has the name of one of the drivers, which Docker would then no longer find.
fn check_name(config: &Path) -> io::Result<()> {
    let config: serde_json::Value = serde_json::from_slice(&fs::read(config).unwrap_or_default()).unwrap_or_default();
    match config["plugin"]["Name"].as_str().and_then(|name| name.strip_suffix(":latest")) {
        Some(name @ ("trunkline" | "trunkline-macvlan" | "trunkline-ipvlan" | "trunkline-overlay")) => {
            Err(io::Error::other(format!("its name hides the driver {name}; hint: install it as trunkline-daemon")))
        }
        _ => Ok(()),
    }
}

/// Clones the host's directories that the daemon uses, and returns each with its path in the plugin.
fn open_trees(data_root: &Path) -> io::Result<Vec<(OwnedFd, PathBuf)>> {
    // The state survives `docker plugin rm` here, and is on persistent storage even if the host's root is in memory.
    let state = data_root.join("trunkline");
    let containers = data_root.join("containers");
    for directory in [&state, &containers] {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }

    let settings = PathBuf::from("/etc/trunkline");
    let paths = [(state, "/var/lib/trunkline".into()), (containers.clone(), containers), (settings.clone(), settings)];
    let mut trees = Vec::new();
    for (source, path) in paths {
        if source.exists() {
            let tree = mount::open_tree(CWD, source, CLONE)?;
            trees.push((tree, path));
        }
    }
    Ok(trees)
}

/// Reads the mounts of a `process` directory in /proc. Other programs' mount points need not be UTF-8.
fn read_mountinfo(process: &str) -> io::Result<String> {
    let bytes = fs::read(format!("{process}/mountinfo"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A line of a mountinfo file; see proc_pid_mountinfo(5).
struct Mount<'a> {
    /// The mounted directory, relative to its file system.
    root: &'a str,
    path: &'a str,
    /// The group of mounts that share their submounts, such as `shared:5`.
    peers: Option<&'a str>,
}

fn parse(mountinfo: &str) -> impl Iterator<Item = Mount<'_>> {
    mountinfo.lines().filter_map(|line| {
        // Skip the mount's ID, its parent's ID and the device. A hyphen ends the optional fields.
        let mut fields = line.split(' ').skip(3).take_while(|field| *field != "-");
        let root = fields.next()?;
        let path = fields.next()?;
        let peers = fields.find(|field| field.starts_with("shared:"));
        Some(Mount { root, path, peers })
    })
}

fn find<'a>(mountinfo: &'a str, path: &str) -> Option<Mount<'a>> {
    parse(mountinfo).find(|mount| mount.path == path)
}
