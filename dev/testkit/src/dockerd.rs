//! Runs an isolated Docker Engine on a test host.

use std::ffi::OsStr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::{env, fs};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};
use tempfile::TempDir;

use crate::reaper::Reaper;
use crate::supervisor::Supervisor;
use crate::{Error, Host, Output, RUNTIMES_ROOTFS_ENV, command, podman};

/// The environment variable with another `dockerd` to run: its path, optionally followed by flags.
const DOCKERD_ENV: &str = "TRUNKLINE_LAB_DOCKERD";
/// The path of Debian's client, which that of a given `dockerd` replaces.
pub(crate) const CLIENT: &str = "/usr/bin/docker";
/// The only binary in the test image. `cargo xtask` makes sure that it is statically linked.
const BUSYBOX: &str = "/bin/busybox";

/// The environment variable that marks Docker's processes for [`Reaper`]. The test image sets it for containers.
const MARKER_ENV: &str = "TRUNKLINE_LAB_DOCKER";

/// The message that dockerd logs when it exits because containerd started too slowly.
const CONTAINERD_TIMEOUT_MESSAGE: &str = "timeout waiting for containerd";
const MAX_ATTEMPTS: u32 = 5;

/// The `dockerd` that the tests were given instead of Debian's.
pub(crate) struct GivenDockerd {
    /// The program and its flags.
    pub(crate) command: String,
    /// The program's directory. Its other programs, such as `docker-proxy`, are preferred to Debian's.
    pub(crate) directory: PathBuf,
}

impl GivenDockerd {
    pub(crate) fn from_env() -> Option<Self> {
        let mut command = env::var(DOCKERD_ENV).ok()?;
        let program = PathBuf::from(command.split_whitespace().next()?);

        // Docker 29 asks for time namespaces, which Debian's runc does not know. Older versions have no such flag.
        let help = crate::command(&program).arg("--help").output();
        if !help.is_ok_and(|help| help.status.success() && !String::from_utf8_lossy(&help.stdout).contains("--feature"))
        {
            command += " --feature time-namespaces=false";
        }
        Some(Self { command, directory: program.parent()?.to_owned() })
    }

    /// Returns the path of its client. Fails without one, because Debian's would hide what the newer one does.
    pub(crate) fn client(&self) -> Result<PathBuf, Error> {
        let client = self.directory.join("docker");
        fs::metadata(&client).map_err(Error::io("find the client `docker` next to TRUNKLINE_LAB_DOCKERD"))?;
        Ok(client)
    }
}

/// A `dockerd` process on a test host, with a private containerd, data directory and socket.
///
/// It has the image [`Dockerd::IMAGE`] and finds plugins in the test host's /run/docker/plugins. Docker and its
/// containers are killed when this value is dropped or this process exits.
pub struct Dockerd<'h> {
    directory: TempDir,
    process: Supervisor<'h>,
    reaper: Reaper,
    /// The name of the cgroup that holds those of the containers.
    cgroup: String,
    arguments: Vec<String>,
}

impl<'h> Dockerd<'h> {
    /// The name of the preloaded image, which contains BusyBox and all its applets.
    pub const IMAGE: &'static str = "busybox";

    /// Starts dockerd and waits until it is ready.
    pub fn start(host: &'h Host) -> Result<Self, Error> {
        Self::start_with::<&str>(host, &[])
    }

    /// Starts dockerd with extra arguments and waits until it is ready.
    pub fn start_with<A: AsRef<str>>(host: &'h Host, arguments: &[A]) -> Result<Self, Error> {
        let directory = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        // The containerd of an older Debian may be too old for a given dockerd.
        if env::var_os(RUNTIMES_ROOTFS_ENV).is_some() || env::var_os(DOCKERD_ENV).is_some() {
            let rootfs = env::var_os(RUNTIMES_ROOTFS_ENV).map_or_else(podman::rootfs, PathBuf::from);
            // Replace /usr in the test host's mount namespace. Libraries resolve without a matching /etc/ld.so.cache.
            host.run("mount", [OsStr::new("--bind"), rootfs.join("usr").as_os_str(), OsStr::new("/usr")])?;
        }
        // Scripts on the test host must get the same client as `Self::client`.
        if let Some(given) = GivenDockerd::from_env() {
            host.run("mount", [OsStr::new("--bind"), given.client()?.as_os_str(), OsStr::new(CLIENT)])?;
        }
        let reaper = Reaper::watch([(); 2].map(|()| mark(directory.path())), directory.path())?;
        let data = directory.path().join("data");
        fs::create_dir(&data).map_err(Error::io("create a temporary directory"))?;
        // Use tmpfs because not every file system can back overlayfs.
        host.run("mount", [OsStr::new("-t"), OsStr::new("tmpfs"), OsStr::new("tmpfs"), data.as_os_str()])?;
        let arguments = arguments.iter().map(|a| a.as_ref().to_owned()).collect();
        let process = Supervisor::new(host, Path::new("dockerd"), directory.path());
        let mut dockerd = Self { directory, process, reaper, cgroup: crate::unique_name(), arguments };
        // dockerd waits only 15 s for containerd, which is too short on a cold, shared file system.
        let mut tries = 1;
        while let Err(error) = dockerd.launch() {
            let timed_out =
                matches!(&error, Error::DaemonExited { log, .. } if log.contains(CONTAINERD_TIMEOUT_MESSAGE));
            if !timed_out || tries == MAX_ATTEMPTS {
                return Err(error);
            }
            tries += 1;
            dockerd.await_containerd()?;
        }
        dockerd.import()?;
        Ok(dockerd)
    }

    /// Starts dockerd again after [`Self::stop`] or [`Self::kill9`] and waits until it is ready.
    pub fn launch(&mut self) -> Result<(), Error> {
        // A stale PID file may refer to a PID that has been reused.
        let _ = fs::remove_file(self.path("pid"));
        let mut command = match GivenDockerd::from_env() {
            Some(given) => {
                let path = format!("PATH={}:{}", given.directory.display(), crate::PATH);
                self.command("env", [path.as_str()].into_iter().chain(given.command.split_whitespace()))
            }
            None => self.command::<&str>("dockerd", []),
        };
        for (flag, file) in [("--data-root", "data"), ("--exec-root", "exec"), ("--pidfile", "pid")] {
            command.arg(flag).arg(self.path(file));
        }
        command.arg("--host").arg(self.address()).arg("--cgroup-parent").arg(format!("/{}", self.cgroup));
        command.args(&self.arguments);
        self.process.launch(command)
    }

    /// Stops dockerd with SIGTERM. Its containers also stop unless it runs with `--live-restore`.
    pub fn stop(&mut self) -> Result<ExitStatus, Error> {
        self.terminate(Signal::TERM)
    }

    /// Kills dockerd with SIGKILL. Its containers keep running.
    pub fn kill9(&mut self) -> Result<ExitStatus, Error> {
        self.terminate(Signal::KILL)
    }

    /// Restarts dockerd and waits until it is ready.
    pub fn restart(&mut self) -> Result<(), Error> {
        self.stop()?;
        self.launch()
    }

    /// Runs `docker ARGUMENTS` and captures its output. A nonzero exit code is not an error.
    pub fn docker<I: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = I>) -> Result<Output, Error> {
        command::run(self.host().name(), self.client(arguments))
    }

    /// Runs `docker ARGUMENTS` and returns its trimmed stdout. Fails on a nonzero exit code.
    pub fn docker_ok<I: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = I>) -> Result<String, Error> {
        let output = self.docker(arguments)?;
        if output.success() {
            return Ok(output.stdout.trim_end().to_owned());
        }
        let stderr = output.stderr.trim().replace('\n', "; ");
        Err(Error::Failed {
            command: output.command,
            host: self.host().name().to_owned(),
            status: output.status,
            stderr,
        })
    }

    /// Builds a `docker` command that connects to this dockerd.
    pub fn client<I: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = I>) -> Command {
        let mut command = self.command("docker", ["--host"]);
        command.arg(self.address()).args(arguments);
        command
    }

    /// Returns the host that dockerd runs on.
    pub fn host(&self) -> &'h Host {
        self.process.host()
    }

    /// Returns dockerd's PID, or `None` if it is stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process.pid()
    }

    /// Returns the path of the Docker API socket.
    pub fn socket(&self) -> PathBuf {
        self.path("docker.sock")
    }

    /// Returns the major version of dockerd.
    pub fn version(&self) -> Result<u32, Error> {
        let version = self.docker_ok(["version", "--format", "{{.Server.Version}}"])?;
        Ok(version.split('.').next().and_then(|major| major.parse().ok()).unwrap_or_default())
    }

    /// Returns dockerd's log output so far.
    pub fn log(&self) -> String {
        self.process.log()
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    fn address(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    fn command<I: AsRef<OsStr>>(&self, program: &str, arguments: impl IntoIterator<Item = I>) -> Command {
        let mut command = self.host().command(program, arguments);
        command.env(MARKER_ENV, self.directory.path());
        command
    }

    fn import(&self) -> Result<(), Error> {
        let failed = || Error::io("create an image");
        let root = self.path("image");
        let bin = self.path("image/bin");
        for directory in ["bin", "proc", "sys", "dev", "etc", "tmp"] {
            fs::create_dir_all(root.join(directory)).map_err(failed())?;
        }
        fs::copy(BUSYBOX, bin.join("busybox")).map_err(failed())?;
        let names = self.host().run(BUSYBOX, ["--list"])?.stdout;
        for name in names.lines().filter(|name| *name != "busybox") {
            symlink("busybox", bin.join(name)).map_err(failed())?;
        }
        let archive = self.path("image.tar");
        self.process
            .host()
            .run("tar", [OsStr::new("-cf"), archive.as_os_str(), OsStr::new("-C"), root.as_os_str(), ".".as_ref()])?;
        let mark = format!("ENV {}", mark(self.directory.path()));
        let change = ["import", "--change", &mark, "--change", "ENV PATH=/bin", "--change", "CMD [\"sh\"]"];
        self.docker_ok(change.map(OsStr::new).into_iter().chain([archive.as_os_str(), Self::IMAGE.as_ref()]))?;
        Ok(())
    }

    fn terminate(&mut self, signal: Signal) -> Result<ExitStatus, Error> {
        let status = self.process.terminate(signal)?;
        self.await_containerd()?;
        Ok(status)
    }

    /// Waits for containerd to exit and removes its PID file. Otherwise the next dockerd would mistake the unreaped
    /// process for a running containerd.
    fn await_containerd(&self) -> Result<(), Error> {
        let file = self.path("exec/containerd/containerd.pid");
        let pid = fs::read_to_string(&file).ok().and_then(|text| Pid::from_raw(text.trim().parse().ok()?));
        if let Some(process) = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()) {
            poll(&mut [PollFd::new(&process, PollFlags::IN)], None).map_err(Error::io("wait for containerd"))?;
        }
        let _ = fs::remove_file(file);
        Ok(())
    }
}

impl Drop for Dockerd<'_> {
    fn drop(&mut self) {
        let _ = self.terminate(Signal::KILL);
        self.reaper.kill();
        remove_cgroups(&self.cgroup);
    }
}

fn mark(directory: &Path) -> String {
    format!("{MARKER_ENV}={}", directory.display())
}

/// Removes the cgroups of exited containers, under both cgroup v1 and v2.
fn remove_cgroups(group: &str) {
    let all = Path::new("/sys/fs/cgroup");
    let hierarchies = fs::read_dir(all).into_iter().flatten().flatten().map(|entry| entry.path());
    for root in hierarchies.chain([all.to_owned()]).map(|hierarchy| hierarchy.join(group)) {
        for container in fs::read_dir(&root).into_iter().flatten().flatten() {
            let _ = fs::remove_dir(container.path());
        }
        let _ = fs::remove_dir(&root);
    }
}
