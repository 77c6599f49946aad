//! Selects an accelerator and starts QEMU.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::files::RunDir;
use super::kernel::Kernel;
use super::{Accel, Job, share};
use crate::error::Error;
use crate::{lab, process};

/// The CPU model that TCG emulates.
const CPU_MODEL: &str = "Nehalem,+rdrand,+aes,+pclmulqdq,-cx16";

/// A child process that is killed and reaped on drop.
pub(super) struct KillOnDrop(pub(super) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the accelerator to use for each boot attempt, in order.
pub(super) fn accelerators(requested: Accel) -> Vec<Accel> {
    match requested {
        Accel::Kvm | Accel::Tcg | Accel::Icount | Accel::Benchmark => vec![requested, requested],
        Accel::Auto if kvm_runs_stock_kernels() => vec![Accel::Kvm, Accel::Tcg, Accel::Tcg],
        Accel::Auto => vec![Accel::Tcg, Accel::Tcg, Accel::Tcg],
    }
}

/// Returns the space-separated QEMU arguments for a CPU that is fast enough for a whole system's default timeouts.
///
/// Under emulation, the guest's clock advances by one nanosecond per instruction, however slow or busy the host is.
pub(crate) fn steady_cpu() -> String {
    if kvm_runs_stock_kernels() {
        return "-accel kvm -cpu host".to_owned();
    }
    format!("-accel tcg,tb-size=256 -icount shift=0 -cpu {CPU_MODEL}")
}

/// Returns the accelerator that gives a [`Job`] a CPU like [`steady_cpu`].
pub(crate) fn steady_accelerator() -> Accel {
    if kvm_runs_stock_kernels() { Accel::Kvm } else { Accel::Icount }
}

/// Returns whether hardware-assisted KVM is usable. The software-only kvm_pvm cannot boot stock kernels.
fn kvm_runs_stock_kernels() -> bool {
    let module = |name: &str| Path::new("/sys/module").join(name).exists();
    let usable = std::fs::OpenOptions::new().read(true).write(true).open("/dev/kvm").is_ok();
    usable && (module("kvm_intel") || module("kvm_amd")) && !module("kvm_pvm")
}

/// Starts qemu. Its three serial ports connect to the sockets `out`, `err` and `ctl` of the run's directory.
pub(super) fn start(job: &Job, kernel: &Kernel, run: &RunDir, accel: Accel) -> Result<KillOnDrop, Error> {
    // Debian 13's QEMU looks for its firmware and modules only in /usr, so it must see the unpacked packages there.
    let mut words = lab::wrap(share::CHILD_PREFIX.map(str::to_owned).into())?;
    words.push("qemu-system-x86_64".to_owned());
    let mut command = process::command(&words[0]);
    command.args(&words[1..]);
    command.args(["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"]);
    machine(&mut command, job, accel);
    let append = format!(
        // norandmaps: QEMU 7.2 caches translated code by address, so ASLR makes it retranslate libc for each process
        // (25 ms instead of 8 ms). panic=-1: QEMU exits when PID 1 does.
        "console=ttyS0 loglevel=5 panic=-1 mitigations=off norandmaps nokaslr random.trust_cpu=on \
         audit=0 apparmor=0 selinux=0 net.ifnames=0 trunkline.run={} {}",
        run.path().display(),
        job.append
    );
    command.arg("-kernel").arg(kernel.image()).arg("-initrd").arg(run.file("initramfs"));
    command.args(["-append", &append]).arg("-serial").arg(format!("file:{}", run.file("console").display()));
    virtiofs(&mut command, run, "root", "root.sock");
    for index in 0..job.rw.len() {
        virtiofs(&mut command, run, &format!("rw{index}"), &format!("rw{index}.sock"));
    }
    command.args(["-device", "virtio-serial-pci,max_ports=4"]);
    for port in ["out", "err", "ctl"] {
        command.arg("-chardev").arg(format!("socket,id={port},path={}", run.file(port).display()));
        command.arg("-device").arg(format!("virtserialport,chardev={port},name={port}"));
    }
    let log = run.create("qemu.log")?;
    let stderr_log = log.try_clone().map_err(Error::file("copy", run.file("qemu.log")))?;
    command.stdin(Stdio::null()).stdout(log).stderr(stderr_log);
    Ok(KillOnDrop(command.spawn().map_err(process::start_error(&command))?))
}

fn machine(command: &mut Command, job: &Job, accel: Accel) {
    let memory = job.memory;
    command.args(["-m", &memory.to_string(), "-smp", &job.cpus.to_string()]);
    // virtiofsd reads and writes the guest's memory, so it is shared; memfd needs no /dev/shm.
    command.args(["-object", &format!("memory-backend-memfd,id=mem,size={memory}M,share=on")]);
    // The microvm machine type boots faster but hangs in one of three boots.
    command.args(["-M", "q35,memory-backend=mem,vmport=off"]);
    match accel {
        Accel::Kvm => command.args(["-accel", "kvm", "-cpu", "host"]),
        Accel::Icount => command.args(["-accel", "tcg,tb-size=256", "-icount", "shift=0", "-cpu", CPU_MODEL]),
        // With AVX2, the kernel's cryptography takes as many instructions as on most real CPUs. Linux ignores AVX
        // unless CPUID has leaf 13, and hangs at boot in QEMU 7.2 without xsaveopt. Tests cannot use this CPU: Debian
        // 13's systemd crashes with AVX2 but no BMI2, and in QEMU 7.2, Linux 6.12 does not boot with BMI.
        Accel::Benchmark => command
            .args(["-accel", "tcg,tb-size=256", "-icount", "shift=0"])
            .args(["-cpu", &format!("{CPU_MODEL},level=13,+xsave,+xsaveopt,+avx,+avx2")]),
        // Nehalem has no AVX, which TCG runs eight times slower than SSE. cmpxchg16b is disabled because QEMU 7.2
        // occasionally corrupted EFLAGS after it in kmem_cache_alloc, which crashed the guest kernel.
        _ => command.args(["-accel", "tcg,thread=multi,tb-size=256", "-cpu", CPU_MODEL]),
    };
}

fn virtiofs(command: &mut Command, run: &RunDir, tag: &str, socket: &str) {
    command.arg("-chardev").arg(format!("socket,id=fs-{tag},path={}", run.file(socket).display()));
    command.arg("-device").arg(format!("vhost-user-fs-pci,chardev=fs-{tag},tag={tag},queue-size=512"));
}
