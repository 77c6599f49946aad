//! `cargo xtask vm`: runs one command as root in a temporary virtual machine.
//!
//! The guest mounts the host's root read-only through virtiofs, under an in-memory overlay, so every binary keeps its
//! path. Writes are discarded, except in `--rw` directories.

mod cpio;
mod files;
mod guest;
mod kernel;
mod qemu;
mod share;
mod streams;

use std::io::{Write, stderr, stdout};
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) use guest::Output;
pub(crate) use kernel::resolve_series;
pub(crate) use qemu::{steady_accelerator, steady_cpu};

use crate::error::Error;
use crate::setup::services;
use crate::{lab, process, setup, sudo, supervisor};

/// The kernel series that the tests run on. The first is the default.
pub(crate) const KERNELS: [&str; 2] = ["6.1", "6.12"];

/// The kernel series with which the extended suite looks ahead. Linux 6.18 has the most expensive BPF verifier so far.
pub(crate) const NEW_KERNELS: [&str; 2] = ["6.18", kernel::NEWEST];

/// The oldest supported kernel series.
pub(crate) const OLDEST_KERNEL: &str = "5.10";

/// Enough for Docker and its containers. Unused guest memory costs nothing.
const DEFAULT_MEMORY_MIB: u32 = 2048;

/// The QEMU accelerator.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Accel {
    /// KVM if it is usable, otherwise TCG
    Auto,
    /// Software emulation
    Tcg,
    /// Hardware virtualization
    Kvm,
    /// Software emulation with a clock that advances by one nanosecond per instruction
    Icount,
    /// Like icount, with AVX2, for counting the kernel's instructions
    Benchmark,
}

/// The arguments of `cargo xtask vm`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Debian cloud kernel series, such as 6.18, or `newest`
    #[arg(long, value_name = "SERIES", default_value = KERNELS[0])]
    kernel: String,
    /// Share a directory read-write
    #[arg(long, value_name = "DIR")]
    rw: Vec<PathBuf>,
    /// The guest's memory in MiB
    #[arg(long, value_name = "MB", default_value_t = DEFAULT_MEMORY_MIB)]
    mem: u32,
    /// Number of virtual CPUs; more than one is slower under emulation
    #[arg(long, value_name = "N", default_value_t = 1)]
    smp: u32,
    /// Extra kernel parameters, such as `ipv6.disable=1`
    #[arg(long, value_name = "WORDS", default_value = "", hide_default_value = true)]
    append: String,
    /// Set an environment variable in addition to the inherited ones
    #[arg(long, value_name = "K=V")]
    env: Vec<String>,
    /// Time limit in seconds (exit code 124)
    #[arg(long, value_name = "S")]
    timeout: Option<u64>,
    /// QEMU accelerator
    #[arg(long, value_enum, default_value_t = Accel::Auto)]
    accel: Accel,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<String>,
}

/// A command and the configuration of the virtual machine that runs it.
#[derive(Clone)]
pub(crate) struct Job {
    /// The kernel series, such as "6.12".
    pub(crate) kernel: String,
    /// The host directories to share read-write.
    pub(crate) rw: Vec<PathBuf>,
    /// The guest's memory, in MiB.
    pub(crate) memory: u32,
    /// The number of virtual CPUs.
    pub(crate) cpus: u32,
    /// Extra kernel parameters.
    pub(crate) append: String,
    /// Environment variables that extend or override the inherited ones.
    pub(crate) env: Vec<(String, String)>,
    /// The command's time limit in seconds, or `None` for no limit.
    pub(crate) timeout: Option<u64>,
    pub(crate) accel: Accel,
    /// The command's working directory.
    pub(crate) directory: PathBuf,
    /// The program and its arguments.
    pub(crate) command: Vec<String>,
}

impl Job {
    /// Creates a job that runs `command` in `directory` with the default machine configuration.
    pub(crate) fn new(kernel: &str, directory: &Path, command: Vec<String>) -> Job {
        Job {
            kernel: kernel.to_owned(),
            rw: Vec::new(),
            memory: DEFAULT_MEMORY_MIB,
            cpus: 1,
            append: String::new(),
            env: Vec::new(),
            timeout: None,
            accel: Accel::Auto,
            directory: directory.to_owned(),
            command,
        }
    }

    /// Returns the arguments of `cargo xtask vm` that describe this job.
    fn arguments(&self) -> Vec<String> {
        let Self { kernel, memory, cpus, append, accel, .. } = self;
        let accel = format!("{accel:?}").to_lowercase();
        let mut all = vec![format!("--kernel={kernel}"), format!("--mem={memory}"), format!("--smp={cpus}")];
        all.extend([format!("--append={append}"), format!("--accel={accel}")]);
        all.extend(self.timeout.map(|seconds| format!("--timeout={seconds}")));
        all.extend(self.rw.iter().map(|directory| format!("--rw={}", directory.display())));
        all.extend(self.env.iter().map(|(name, value)| format!("--env={name}={value}")));
        [all, vec!["--".to_owned()], self.command.clone()].concat()
    }
}

/// Runs the requested command in a virtual machine and returns its exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    let directory = std::env::current_dir().map_err(Error::file("find", "."))?;
    let mut job = Job::new(&resolve_series(&args.kernel)?, &directory, lab::wrap(args.command.clone())?);
    for dir in &args.rw {
        if !dir.is_dir() {
            return Err(Error::Usage(format!("--rw {}: no such directory", dir.display())));
        }
        job.rw.push(dir.canonicalize().map_err(Error::file("resolve", dir))?);
    }
    for pair in &args.env {
        match pair.split_once('=') {
            Some((name, value)) if !name.is_empty() => job.env.push((name.to_owned(), value.to_owned())),
            _ => return Err(Error::Usage(format!("invalid --env {pair:?}: expected NAME=VALUE"))),
        }
    }
    (job.memory, job.cpus, job.timeout, job.accel) = (args.mem, args.smp, args.timeout, args.accel);
    job.append.clone_from(&args.append);
    run_here(&job)
}

/// Installs the programs and downloads the kernel that a virtual machine with this kernel series needs.
pub(crate) fn install(series: &str) -> Result<(), Error> {
    install_programs()?;
    kernel::Kernel::prepare(series).map(drop)
}

/// Runs the job with this process's stdout and stderr.
pub(crate) fn run_here(job: &Job) -> Result<u8, Error> {
    install_programs()?;
    let out: Box<dyn Write + Send> = Box::new(stdout());
    let err: Box<dyn Write + Send> = Box::new(stderr());
    boot_and_run(job, Output { out, err })
}

/// Boots a guest, runs the job's command in it and returns its exit code.
pub(crate) fn boot_and_run(job: &Job, mut output: Output) -> Result<u8, Error> {
    if process::is_root() {
        return guest::boot_and_run(job, output);
    }
    // overlayfs opens files with O_NOATIME, which virtiofsd can do for other users' files only as root.
    sudo::authorize("shares this machine's file system with a virtual machine")?;
    // This keeps root's files out of the cache.
    kernel::Kernel::prepare(&job.kernel)?;
    let mut command = supervised_command(job);
    match process::exit_code(process::forward(&mut command, &mut output.out, &mut output.err)?) {
        125 => Err(Error::Died { console: "(see above)".to_owned() }),
        code => Ok(code),
    }
}

/// Builds a command that runs the job as root, in another xtask process under a supervisor.
pub(crate) fn supervised_command(job: &Job) -> Command {
    let words = [vec![process::own_program(), "vm".to_owned()], job.arguments()].concat();
    sudo::elevate(supervisor::command(&words).current_dir(&job.directory))
}

/// Installs any missing packages needed to run a virtual machine.
fn install_programs() -> Result<(), Error> {
    if !cfg!(target_arch = "x86_64") {
        return Err(Error::Usage("the virtual machine requires an x86_64 host".to_owned()));
    }
    setup::packages::install(&[&[("modprobe", "kmod"), ("ip", "iproute2"), ("xz", "xz-utils")]])?;
    services::unpack(&[services::QEMU, services::BUSYBOX])?;
    // virtiofsd is part of QEMU in Debian 12 and a separate package since Debian 13.
    if share::server().is_none() {
        services::unpack(&[&[("virtiofsd", "virtiofsd")]])?;
    }
    Ok(())
}
