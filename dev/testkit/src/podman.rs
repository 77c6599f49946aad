//! Runs Podman on a test host, from a Debian release whose netavark supports plugins.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::{Error, Host, Output, Process, RUNTIMES_ROOTFS_ENV, TestDaemon, command};

/// The path of the Debian root file system, relative to the cache directory.
const ROOTFS: &str = "podman-trixie";

/// A script that prepares Podman's chroot as a temporary overlay of the Debian root file system.
///
/// The arguments are the root file system, an empty directory, the plugin, the daemon's run directory and its socket.
///
/// - /run/netns and the files of Podman's networks are shared with the test host, so the daemon sees the same paths.
/// - Containers run without cgroups, but crun still requires a pure cgroup v2 mount. They get a cgroup namespace,
///   because their own mount would otherwise reset the real machine's cgroup options.
/// - Containers have `TRUNKLINE_SOCKET` in their environment so that `TestDaemon` can find and kill them.
const PREPARE: &str = r#"
set -e
tree=$1 dir=$2 plugin=$3 run=$4 socket=$5
mkdir -p /run/netns
mount -t tmpfs tmpfs /run/netns
mount --make-shared /run/netns
mount -t tmpfs tmpfs "$dir"
mkdir "$dir/upper" "$dir/work" "$dir/root"
mount -t overlay -o "lowerdir=$tree,upperdir=$dir/upper,workdir=$dir/work" overlay "$dir/root"
root=$dir/root
mount --rbind /proc "$root/proc"
mount --rbind /dev "$root/dev"
mount -t sysfs sysfs "$root/sys"
@MOUNT_CGROUPS@
mkdir -p "$root/run/netns" "$root$run" "$root/opt/netavark" "$root/image/bin" "$root/var/lib/containers"
mount --bind /run/netns "$root/run/netns"
mount --bind "$run" "$root$run"
mount -t tmpfs tmpfs "$root/var/lib/containers"
for driver in macvlan ipvlan overlay; do cp "$plugin" "$root/opt/netavark/trunkline-$driver"; done
cat > "$root/etc/containers/containers.conf" <<END
[containers]
cgroups = "disabled"
cgroupns = "private"
log_driver = "k8s-file"
default_capabilities = ["CHOWN", "DAC_OVERRIDE", "KILL", "NET_RAW", "SETGID", "SETUID"]
env = ["PATH=/bin", "TRUNKLINE_SOCKET=$socket"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "crun"
[network]
netavark_plugin_dirs = ["/opt/netavark"]
END
cat > "$root/etc/containers/storage.conf" <<END
[storage]
driver = "overlay"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
END
cp --remove-destination /etc/hosts /etc/resolv.conf "$root/etc"
for directory in /etc/containers/networks /run/containers/networks; do
    mkdir -p "$directory" "$root$directory"
    mount --bind "$root$directory" "$directory"
done
cp /bin/busybox "$root/image/bin"
for tool in cat ip ping sh sleep wget; do ln -s busybox "$root/image/bin/$tool"; done
tar -C "$root/image" -c . | chroot "$root" podman import --quiet - busybox
"#;

/// A script that adds the user alice to a prepared root file system and to the test host, and prints the ID of a
/// process whose root it is. A user namespace cannot be created in a chroot.
const PREPARE_ROOTLESS: &str = r#"
set -e
root=$1
chroot "$root" useradd --uid 4242 --create-home alice
for file in passwd group; do grep ^alice: "$root/etc/$file" >> "/etc/$file"; done
mknod -m 666 "$root/../tun" c 10 200
rm "$root/etc/containers/storage.conf"
unshare --mount --propagation private sh -ec '
    cd "$0"
    mount --rbind . .
    cd "$0"
    mount --bind ../tun dev/net/tun
    for directory in home/alice run/user/4242; do
        mount -t tmpfs -o uid=4242,gid=4242,mode=700,X-mount.mkdir tmpfs "$directory"
    done
    busybox pivot_root . .
    umount --lazy --no-canonicalize .
    mount --make-rshared /
    echo $$
    exec sleep infinity > /dev/null 2>&1' "$root" &
"#;

/// A Podman installation with the `busybox` image and the Trunkline plugin. Dropping the daemon kills its containers.
pub struct Podman<'h> {
    host: &'h Host,
    root: PathBuf,
    socket: PathBuf,
    /// The process in whose mount namespace alice runs Podman, or `None` if root does.
    rootless: Option<String>,
    /// The directory in which the chroot is mounted on the test host.
    _directory: TempDir,
}

impl<'h> Podman<'h> {
    /// Sets up Podman on the daemon's host. `plugin` is the path of `trunkline-netavark`.
    pub fn start(daemon: &TestDaemon<'h>, plugin: &Path) -> Result<Self, Error> {
        let host = daemon.host();
        let directory = TempDir::with_prefix("trunkline-podman-").map_err(Error::io("create a temporary directory"))?;
        let rootfs = env::var_os(RUNTIMES_ROOTFS_ENV).map_or_else(rootfs, PathBuf::from);
        let socket = daemon.socket();
        let args = [&rootfs, directory.path(), plugin, &daemon.run_dir(), &socket];
        let args = args.map(|path| path.display().to_string());
        let script = PREPARE.replace("@MOUNT_CGROUPS@", &crate::cgroup2_mount_command("$root/sys/fs/cgroup"));
        let arguments = ["-c", &script, "sh"].into_iter().chain(args.iter().map(String::as_str));
        let mut command = host.command("sh", arguments);
        command.env("PODMAN_IGNORE_CGROUPSV1_WARNING", "1");
        let mut output = command::run(host.name(), command)?;
        output.command = "Podman setup".into();
        let podman = Self { host, root: directory.path().join("root"), socket, rootless: None, _directory: directory };
        podman.succeeded(output).map(|_| podman)
    }

    /// Works like [`Self::start`], but all commands run as the user alice.
    pub fn start_rootless(daemon: &TestDaemon<'h>, plugin: &Path) -> Result<Self, Error> {
        let mut podman = Self::start(daemon, plugin)?;
        let mut command = podman.host.command("sh", ["-c", PREPARE_ROOTLESS, "sh"]);
        command.arg(&podman.root).env("TRUNKLINE_SOCKET", &podman.socket);
        podman.rootless = Some(podman.succeeded(command::run(podman.host.name(), command)?)?.stdout.trim().to_owned());
        let import = podman.command("sh", ["-c", "tar -C /image -c . | podman import --quiet - busybox"]);
        podman.succeeded(command::run(podman.host.name(), import)?).map(|_| podman)
    }

    /// Starts the DHCP client that Podman's own macvlan driver needs, and waits until it listens.
    pub fn start_dhcp_proxy(&self) -> Result<Process, Error> {
        let script = "mkdir -p /run/podman && exec /usr/lib/podman/netavark dhcp-proxy --activity-timeout 0";
        let mut proxy = Process::spawn(self.host, self.command("sh", ["-c", script]))?;
        let socket = self.root.join("run/podman/nv-proxy.sock");
        proxy.wait_until(|_| self.host.run("test", ["-S".as_ref(), socket.as_os_str()]).is_ok())?;
        Ok(proxy)
    }

    /// Runs `podman ARGUMENTS` and captures its output. A nonzero exit code is not an error.
    pub fn podman<S: AsRef<str>>(&self, arguments: impl IntoIterator<Item = S>) -> Result<Output, Error> {
        command::run(self.host.name(), self.command("podman", arguments))
    }

    /// Builds a command that runs `program` from Podman's root file system.
    pub fn command<S: AsRef<str>>(&self, program: &str, arguments: impl IntoIterator<Item = S>) -> Command {
        let mut command = match &self.rootless {
            None => self.host.command("chroot", [&self.root]),
            Some(pid) => {
                let user =
                    "setpriv --reuid=alice --regid=alice --init-groups --reset-env env XDG_RUNTIME_DIR=/run/user/4242";
                let mut command = self.host.command("nsenter", ["--mount", "--target", pid]);
                command.args(user.split(' ')).arg(format!("TRUNKLINE_SOCKET={}", self.socket.display()));
                command.arg("PODMAN_IGNORE_CGROUPSV1_WARNING=1");
                command
            }
        };
        command.arg(program).args(arguments.into_iter().map(|word| word.as_ref().to_owned()));
        command.env("TRUNKLINE_SOCKET", &self.socket).env("PODMAN_IGNORE_CGROUPSV1_WARNING", "1");
        command
    }

    /// Returns the path of Podman's root file system on the test host.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Runs `podman` with whitespace-separated arguments and returns its trimmed stdout. Fails on a nonzero exit code.
    pub fn ok(&self, line: &str) -> Result<String, Error> {
        let output = self.succeeded(self.podman(line.split_whitespace())?)?;
        Ok(output.stdout.trim_end().to_owned())
    }

    fn succeeded(&self, output: Output) -> Result<Output, Error> {
        if output.success() {
            return Ok(output);
        }
        let stderr = output.stderr.trim().replace('\n', "; ");
        let host = self.host.name().to_owned();
        Err(Error::Failed { command: output.command, host, status: output.status, stderr })
    }
}

/// Returns the path of the root file system that `cargo xtask setup` creates.
pub(crate) fn rootfs() -> PathBuf {
    crate::cached(ROOTFS)
}
