//! A Debian system container with systemd as PID 1, for testing the installed package.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::dockerd::{CLIENT, GivenDockerd};
use crate::{Error, Host, Output, command, podman};

/// A script that creates a machine's disk, which is an overlay of a Debian root file system.
///
/// The arguments are the root file system, an empty directory and the hostname. Any further arguments are directories
/// to share, copy-on-write, at the same paths.
///
/// Units that would affect the shared kernel (sysctls, modules and consoles) are masked.
const INSTALL: &str = r#"
set -e
tree=$1 dir=$2 hostname=$3
shift 3
mount -t tmpfs tmpfs "$dir"
mkdir "$dir/upper" "$dir/work" "$dir/root" "$dir/groups"
mount -t overlay -o "lowerdir=$tree,upperdir=$dir/upper,workdir=$dir/work" overlay "$dir/root"
root=$dir/root
for unit in systemd-sysctl.service systemd-modules-load.service systemd-binfmt.service systemd-udevd.service \
    console-getty.service getty.target proc-sys-fs-binfmt_misc.automount dev-hugepages.mount sys-kernel-debug.mount \
    sys-kernel-tracing.mount sys-fs-fuse-connections.mount; do
    ln -s /dev/null "$root/etc/systemd/system/$unit"
done
# Tests start Docker and etcd when they need them.
for unit in docker.service docker.socket containerd.service etcd.service; do
    rm -f "$root"/etc/systemd/system/*.wants/$unit
done
rm -rf "$root/etc/systemd/system/timers.target.wants" "$root/var/lib/dbus/machine-id"
: > "$root/etc/machine-id"
echo "$hostname" > "$root/etc/hostname"
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$hostname" > "$root/etc/hosts"
cp --remove-destination /etc/resolv.conf "$root/etc"
# Image storage uses overlayfs, which cannot write to another overlay.
for storage in docker containerd containers; do
    mkdir -p "$root/var/lib/$storage"
    mount -t tmpfs tmpfs "$root/var/lib/$storage"
done
# The pids controller is unavailable if the real host uses cgroup v1.
mkdir -p "$root/etc/containers"
printf '[containers]\npids_limit = 0\n' > "$root/etc/containers/containers.conf"
# A fresh or emptied /tmp would hide any shared directories in it.
ln -s /dev/null "$root/etc/systemd/system/tmp.mount"
ln -s /dev/null "$root/etc/tmpfiles.d/tmp.conf"
for shared; do
    layer=$(mktemp -d -p "$dir")
    mkdir -p "$layer/upper" "$layer/work" "$root$shared"
    mount -t overlay -o "lowerdir=$shared,upperdir=$layer/upper,workdir=$layer/work" overlay "$root$shared"
done
"#;

/// A script that boots systemd from the disk in the directory $1, prints its PID, and kills it at EOF on stdin.
///
/// systemd gets the cgroup subtree $2 and no real devices. Whatever is mounted here disappears with the machine's mount
/// namespace.
const BOOT: &str = r#"
set -e
dir=$1 name=$2
root=$dir/root groups=$dir/groups
mkdir "$groups/$name" "$groups/$name/init.scope"
sh -c '
    echo $$ > "$2/cgroup.procs"
    exec unshare --cgroup --pid --uts --ipc --fork --kill-child --mount sh -ec '\''
        cd "$1"
        mount -t sysfs sysfs sys
        mount -t cgroup2 cgroup2 sys/fs/cgroup
        mount -t proc proc proc
        # These settings belong to the real machine. systemd would raise fs.nr_open, or suspend it if asked to.
        for shared in proc/sys/* proc/sysrq-trigger proc/irq sys/* sys/devices/*; do
            [ -e "$shared" ] || continue
            case $shared in
                proc/sys/net | proc/sys/user | sys/fs | sys/devices | sys/devices/virtual) ;;
                *) mount --bind -o ro "$shared" "$shared" ;;
            esac
        done
        mount -t tmpfs tmpfs run
        mount -t tmpfs tmpfs dev
        mkdir dev/shm dev/pts dev/net
        ln -s pts/ptmx dev/ptmx
        for device in null zero full random urandom tty; do
            touch "dev/$device"
            mount --bind "/dev/$device" "dev/$device"
        done
        mknod -m 666 dev/net/tun c 10 200
        cat /proc/sys/kernel/random/uuid > run/boot_id
        mount --bind run/boot_id proc/sys/kernel/random/boot_id
        # Container runtimes and sandboxed units do not work in a chroot.
        busybox pivot_root . .
        umount --lazy --no-canonicalize .
        mount --make-rshared /
        exec env -i container=lab PATH=$PATH /lib/systemd/systemd
    '\'' sh "$1"
' sh "$root" "$groups/$name" </dev/null >"$dir/console" 2>&1 &
starter=$!
while first=$(cat "/proc/$starter/task/$starter/children") && [ -z "$first" ]; do sleep 0.01; done
# Leave only systemd in the cgroup: one that contains processes cannot enable controllers for its children. For the same
# reason, the root cgroup of a container may refuse the starter, so it returns to the cgroup of this script.
echo "$starter" > "$groups$(sed -n s/^0:://p /proc/self/cgroup)/cgroup.procs"
# If the reader has already died, the machine must still be stopped.
trap '' PIPE
echo $first || true
# Hide the shell's "Killed" message.
exec 2>/dev/null
read -r end || true
kill -KILL "$starter" || true
wait "$starter" || true
# All processes die with PID 1, but the kernel needs a moment to remove them from their cgroups.
while [ -d "$groups/$name" ] && ! find "$groups/$name" -depth -type d -exec rmdir {} +; do sleep 0.01; done
"#;

/// A script that runs its arguments in the machine whose systemd has the cgroup $0 and the PID $1.
///
/// If the real machine uses `nsdelegate`, as systemd does, nothing can move a process into a cgroup namespace from
/// within. Podman could then not start a container, so the command joins first, as that of `docker exec` does.
const ENTER: &str = r#"echo $$ >"$0/cgroup.procs" && exec nsenter --mount --pid --uts --ipc --cgroup --root -t "$@""#;

/// A Debian system running systemd in a test host's network namespace. It stops on drop or when this process exits.
///
/// A shutdown or a power cut keeps only the disk. The next boot has new namespaces and processes, an empty /run, and
/// another boot ID. The disk is in memory, so a power cut does not lose unsynced writes.
pub struct Machine<'h> {
    host: &'h Host,
    /// The script that runs systemd, or `None` while the machine is off.
    child: Option<Child>,
    /// The PID of systemd in this process's PID namespace, which is empty while the machine is off.
    init_pid: String,
    /// The name of the machine's cgroup, which exists while it is on.
    cgroup: String,
    directory: TempDir,
}

impl<'h> Machine<'h> {
    /// Boots the machine and waits until systemd has finished starting units.
    pub fn boot(host: &'h Host) -> Result<Self, Error> {
        Self::boot_sharing(host, &[])
    }

    /// Boots a machine that sees `shared` directories at their usual paths. Its changes to them are discarded.
    pub fn boot_sharing(host: &'h Host, shared: &[PathBuf]) -> Result<Self, Error> {
        let mut machine = Self::install(host, shared)?;
        machine.power_on()?;
        machine.wait_until_up()?;
        Ok(machine)
    }

    /// Creates a machine like [`Self::boot_sharing`], but leaves it off.
    pub fn install(host: &'h Host, shared: &[PathBuf]) -> Result<Self, Error> {
        Self::install_from(host, &podman::rootfs(), shared)
    }

    /// Creates a machine like [`Self::install`], from another Debian root file system.
    pub fn install_from(host: &'h Host, rootfs: &Path, shared: &[PathBuf]) -> Result<Self, Error> {
        let directory = TempDir::with_prefix("trunkline-machine-").map_err(Error::io("make a temporary directory"))?;
        let script = INSTALL.to_owned() + &crate::cgroup2_mount_command("$dir/groups");
        let mut command = host.command("sh", ["-c", &script, "sh"]);
        command.arg(rootfs).arg(directory.path()).arg(host.name()).args(shared);
        let dockerd = GivenDockerd::from_env();
        command.args(dockerd.as_ref().map(|given| &given.directory));
        let output = Output { command: "machine setup".into(), ..command::run(host.name(), command)? };
        let machine = Self { host, child: None, init_pid: String::new(), cgroup: crate::unique_name(), directory };
        machine.succeeded(output)?;

        if let Some(given) = &dockerd {
            machine.replace_dockerd(&given.command, &given.directory)?;
            host.run("ln", ["-sf", &given.client()?.to_string_lossy(), &machine.disk_path(CLIENT)])?;
        }
        Ok(machine)
    }

    /// Makes Docker's unit run the command `dockerd`, and prefer other `programs` such as `docker-proxy` to Debian's.
    fn replace_dockerd(&self, dockerd: &str, programs: &Path) -> Result<(), Error> {
        let settings = format!(
            "[Service]\nEnvironment=PATH={}:/usr/sbin:/usr/bin\nExecStart=\n\
             ExecStart={dockerd} -H fd:// --containerd=/run/containerd/containerd.sock\n",
            programs.display()
        );
        let directory = self.disk_path("/etc/systemd/system/docker.service.d");
        let script = r#"mkdir -p "$0" && printf %s "$1" > "$0/other.conf""#;
        self.host.run("sh", ["-c", script, &directory, &settings]).map(drop)
    }

    /// Gives `path` its own file system of `megabytes`, from the next boot on.
    pub fn add_partition(&self, path: &str, megabytes: u32) -> Result<(), Error> {
        let options = format!("size={megabytes}m,mode=755,X-mount.mkdir");
        self.host.run("mount", ["-t", "tmpfs", "-o", &options, "tmpfs", &self.disk_path(path)]).map(drop)
    }

    /// Translates a path on the machine's disk to one that [`Host::run`] can use, even while the machine is off.
    pub fn disk_path(&self, path: &str) -> String {
        format!("{}/root{path}", self.directory.path().display())
    }

    /// Turns the machine on. Returns as soon as it can run commands, while systemd is still starting units.
    pub fn power_on(&mut self) -> Result<(), Error> {
        self.host.power_on()?;
        let mut command = self.host.command("sh", ["-c", BOOT, "sh"]);
        command.arg(self.directory.path()).arg(&self.cgroup).stdin(Stdio::piped()).stdout(Stdio::piped());
        // Ctrl-C and a closed terminal signal our whole process group. If the script died with us, nothing would stop
        // the machine.
        command.process_group(0);
        let child = self.child.insert(command.spawn().map_err(Error::io("start a machine"))?);
        let mut line = String::new();
        if let Some(output) = child.stdout.as_mut() {
            BufReader::new(output).read_line(&mut line).map_err(Error::io("start a machine"))?;
        }
        line.trim().clone_into(&mut self.init_pid);
        // Until the root has been switched, commands would be the real host's.
        crate::until!(self.init_program().is_none_or(|name| name == "systemd"));
        if self.init_program().is_none() {
            self.host.run("sh", ["-c", r#"cat "$0/console"; false"#, &self.directory.path().to_string_lossy()])?;
        }
        Ok(())
    }

    /// Lets systemd stop all units in their order, and then turns the machine off.
    pub fn shut_down(&mut self) -> Result<(), Error> {
        // The command can be killed by the shutdown that it starts.
        self.output(["systemctl", "--no-block", "start", "--job-mode=replace-irreversibly", "poweroff.target"])?;
        crate::until!(self.init_program().is_none());
        self.cut_power()
    }

    /// Turns the machine off without warning its processes or their peers.
    pub fn cut_power(&mut self) -> Result<(), Error> {
        self.host.power_off(|| self.kill())
    }

    /// Returns whether the machine is turned on.
    pub fn is_on(&self) -> bool {
        self.child.is_some()
    }

    fn kill(&mut self) {
        self.init_pid.clear();
        if let Some(mut child) = self.child.take() {
            drop(child.stdin.take());
            let _ = child.wait();
        }
    }

    /// Returns the name of the program that runs as PID 1, or `None` if it has exited.
    fn init_program(&self) -> Option<String> {
        let name = std::fs::read_to_string(format!("/proc/{}/comm", self.init_pid)).ok()?;
        Some(name.trim().to_owned())
    }

    /// Waits until systemd has finished starting units.
    pub fn wait_until_up(&self) -> Result<(), Error> {
        loop {
            // Despite `--wait`, systemctl returns immediately until systemd's bus socket exists.
            let output = self.output(["systemctl", "is-system-running", "--wait"])?;
            match output.stdout.trim() {
                "running" | "degraded" => return Ok(()),
                _ if self.init_program().is_some() => std::thread::sleep(std::time::Duration::from_millis(50)),
                _ => return self.succeeded(output).map(drop),
            }
        }
    }

    /// Returns the host whose network the machine uses.
    pub fn host(&self) -> &'h Host {
        self.host
    }

    /// Builds a command that runs on the machine, from a program and its arguments.
    pub fn command<W: AsRef<str>>(&self, args: impl IntoIterator<Item = W>) -> Command {
        let cgroup = format!("{}/groups/{}/init.scope", self.directory.path().display(), self.cgroup);
        let enter = ["-c", ENTER, &cgroup, &self.init_pid, "--"];
        let args: Vec<String> =
            enter.map(str::to_owned).into_iter().chain(args.into_iter().map(|w| w.as_ref().to_owned())).collect();
        let mut command = self.host.command("sh", args);
        command.env("DEBIAN_FRONTEND", "noninteractive");
        command
    }

    /// Runs a command on the machine and captures its output. A nonzero exit code is not an error.
    pub fn output<W: AsRef<str>>(&self, args: impl IntoIterator<Item = W>) -> Result<Output, Error> {
        command::run(self.host.name(), self.command(args))
    }

    /// Runs a shell command on the machine and returns its trimmed stdout. Fails on a nonzero exit code.
    pub fn ok(&self, line: &str) -> Result<String, Error> {
        let mut output = self.output(["sh", "-c", &format!("cd /; {line}")])?;
        line.clone_into(&mut output.command);
        self.succeeded(output).map(|output| output.stdout.trim_end().to_owned())
    }

    /// Copies `file` to `path` on the machine.
    pub fn put(&self, file: &Path, path: &str) -> Result<(), Error> {
        self.host.run("cp", [file, &self.host_path(path)]).map(drop)
    }

    /// Translates a path inside the machine to one that processes on the test host can open.
    pub fn host_path(&self, path: &str) -> PathBuf {
        Path::new("/proc").join(&self.init_pid).join("root").join(path.trim_start_matches('/'))
    }

    fn succeeded(&self, output: Output) -> Result<Output, Error> {
        if output.success() {
            return Ok(output);
        }
        let stderr = [output.stdout.trim(), output.stderr.trim()].join(" ").trim().replace('\n', "; ");
        let host = self.host.name().to_owned();
        Err(Error::Failed { command: output.command, host, status: output.status, stderr })
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}
