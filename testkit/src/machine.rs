//! A Debian system container with systemd as PID 1, for testing the installed package.

use crate::{Error, Host, Output, command, podman};
use rustix::process::getpid;
use std::{
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::atomic::{AtomicU32, Ordering},
};
use tempfile::TempDir;

/// A script that boots systemd in an overlay of a Debian root file system, prints its PID, and kills it at EOF on
/// stdin.
///
/// The arguments are the root file system, an empty directory, a unique cgroup name and the hostname. Any further
/// arguments are directories to share, copy-on-write, at the same paths.
///
/// systemd gets its own cgroup subtree and no real devices. Units that would affect the shared kernel (sysctls, modules
/// and consoles) are masked.
const BOOT: &str = r#"
set -e
tree=$1 dir=$2 name=$3 hostname=$4
shift 4
mount -t tmpfs tmpfs "$dir"
mkdir "$dir/upper" "$dir/work" "$dir/root" "$dir/groups"
mount -t overlay -o "lowerdir=$tree,upperdir=$dir/upper,workdir=$dir/work" overlay "$dir/root"
root=$dir/root groups=$dir/groups
mount -t sysfs sysfs "$root/sys"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/dev"
mkdir "$root/dev/shm" "$root/dev/pts" "$root/dev/net"
ln -s pts/ptmx "$root/dev/ptmx"
for device in null zero full random urandom tty net/tun; do
    touch "$root/dev/$device"
    mount --bind "/dev/$device" "$root/dev/$device"
done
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
# Image storage uses overlayfs, which cannot write to another overlay.
for storage in docker containers; do
    mkdir -p "$root/var/lib/$storage"
    mount -t tmpfs tmpfs "$root/var/lib/$storage"
done
# The pids controller is unavailable if the real host uses cgroup v1.
printf '[containers]\npids_limit = 0\n' > "$root/etc/containers/containers.conf"
# A fresh or emptied /tmp would hide any shared directories in it.
ln -s /dev/null "$root/etc/systemd/system/tmp.mount"
ln -s /dev/null "$root/etc/tmpfiles.d/tmp.conf"
for shared; do
    layer=$(mktemp -d -p "$dir")
    mkdir -p "$layer/upper" "$layer/work" "$root$shared"
    mount -t overlay -o "lowerdir=$shared,upperdir=$layer/upper,workdir=$layer/work" overlay "$root$shared"
done
mount -t cgroup2 cgroup2 "$groups"
mkdir "$groups/$name"
sh -c '
    echo $$ > "$2/cgroup.procs"
    exec unshare --cgroup --pid --uts --ipc --fork --kill-child --mount sh -ec '\''
        mount -t cgroup2 cgroup2 "$1/sys/fs/cgroup"
        mount -t proc proc "$1/proc"
        # Container runtimes and sandboxed units do not work in a chroot.
        export PATH=/usr/sbin:/usr/bin:/sbin:/bin
        cd "$1"
        pivot_root . .
        umount --lazy --no-canonicalize .
        mount --make-rshared /
        exec env -i container=lab PATH=$PATH /lib/systemd/systemd
    '\'' sh "$1"
' sh "$root" "$groups/$name" </dev/null >"$dir/console" 2>&1 &
starter=$!
while first=$(cat "/proc/$starter/task/$starter/children") && [ -z "$first" ]; do sleep 0.01; done
# Leave only systemd in the cgroup: one that contains processes cannot enable controllers for its children.
echo "$starter" > "$groups/cgroup.procs"
echo $first
# Hide the shell's "Killed" message.
exec 2>/dev/null
read -r end || true
kill -KILL "$starter" || true
wait "$starter" || true
# All processes die with PID 1, but the kernel needs a moment to remove them from their cgroups.
until find "$groups/$name" -depth -type d -exec rmdir {} + 2>/dev/null; do sleep 0.01; done
"#;

/// A Debian system running systemd in a test host's network namespace. It stops on drop or when this process exits.
pub struct Machine<'h> {
    host: &'h Host,
    child: Child,
    /// The PID of systemd in this process's PID namespace.
    init_pid: String,
    _directory: TempDir,
}

impl<'h> Machine<'h> {
    /// Boots the machine and waits until systemd has finished starting units.
    pub fn boot(host: &'h Host) -> Result<Self, Error> {
        Self::boot_sharing(host, &[])
    }

    /// Boots a machine that sees `shared` directories at their usual paths. Its changes to them are discarded.
    pub fn boot_sharing(host: &'h Host, shared: &[PathBuf]) -> Result<Self, Error> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("trunkline-lab-{}-{}", getpid(), NEXT.fetch_add(1, Ordering::Relaxed));
        let directory = TempDir::with_prefix("trunkline-machine-").map_err(Error::io("make a temporary directory"))?;
        let args = [podman::rootfs().display().to_string(), directory.path().display().to_string(), name];
        let arguments = ["-c", BOOT, "sh"].into_iter().chain(args.iter().map(String::as_str));
        let mut command = host.command("sh", arguments);
        command.arg(host.name()).args(shared);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(Error::io("start a machine"))?;
        let mut init_pid = String::new();
        if let Some(output) = child.stdout.as_mut() {
            BufReader::new(output).read_line(&mut init_pid).map_err(Error::io("start a machine"))?;
        }
        let machine = Self { host, child, init_pid: init_pid.trim().to_owned(), _directory: directory };
        machine.wait_until_up()?;
        Ok(machine)
    }

    fn wait_until_up(&self) -> Result<(), Error> {
        loop {
            // Until the root has been switched, systemctl would be the real host's.
            let program = std::fs::read_to_string(format!("/proc/{}/comm", self.init_pid));
            if program.is_ok_and(|name| name.trim() != "systemd") {
                std::thread::sleep(std::time::Duration::from_millis(20));
                continue;
            }
            // Despite `--wait`, systemctl returns immediately until systemd's bus socket exists.
            let output = self.output(["systemctl", "is-system-running", "--wait"])?;
            match output.stdout.trim() {
                "running" | "degraded" => return Ok(()),
                _ if Path::new("/proc").join(&self.init_pid).exists() && !self.init_pid.is_empty() => {
                    std::thread::sleep(std::time::Duration::from_millis(20));
                }
                _ => return self.succeeded(output).map(drop),
            }
        }
    }

    /// Runs a command on the machine and captures its output. A nonzero exit code is not an error.
    pub fn output<W: AsRef<str>>(&self, args: impl IntoIterator<Item = W>) -> Result<Output, Error> {
        let enter = ["--target", &self.init_pid, "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--root", "--"];
        let args: Vec<String> =
            enter.map(str::to_owned).into_iter().chain(args.into_iter().map(|w| w.as_ref().to_owned())).collect();
        let mut command = self.host.command("nsenter", args);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("DEBIAN_FRONTEND", "noninteractive");
        command::run(self.host.name(), command)
    }

    /// Runs a shell command on the machine and returns its trimmed stdout. Fails on a nonzero exit code.
    pub fn ok(&self, line: &str) -> Result<String, Error> {
        let mut output = self.output(["sh", "-c", &format!("cd /; {line}")])?;
        line.clone_into(&mut output.command);
        self.succeeded(output).map(|output| output.stdout.trim_end().to_owned())
    }

    /// Imports a local BusyBox image as `busybox` into `runtime`, which is `docker` or `podman`.
    pub fn import_busybox(&self, runtime: &str) -> Result<(), Error> {
        self.ok(&format!(
            "cd $(mktemp -d) && chmod 755 . && mkdir bin tmp && cp /bin/busybox bin && bin/busybox --install bin && \
             tar -c . | {runtime} import --change 'ENV PATH=/bin' - docker.io/library/busybox"
        ))
        .map(drop)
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
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}
