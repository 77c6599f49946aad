//! Loads the [port filter](plan::port_filter) once per process, and attaches it to links.
//!
//! Nothing is pinned. Each tc filter keeps the program alive, so traffic does not depend on the daemon.

mod layout;
mod self_test;

use std::error::Error as StdError;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::OnceLock;

use aya::EbpfLoader;
use aya::programs::{ProgramError, ProgramFd, SchedClassifier};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use plan::port_filter::{MARK, Tag};
use rustix::process::{Resource, Rlimit};

use super::socket::Socket;
use super::{shaping, tc};
use crate::{Error, user_namespace};

/// The output of `cargo xtask bpf`.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../../../bpf/ports.o");

/// The kernel's description of its own types. Raspberry Pi OS has none.
const BTF: &str = "/sys/kernel/btf/vmlinux";

/// Why the program cannot be used. It only becomes part of a message.
type Failure = Box<dyn StdError>;

/// A program that the kernel has accepted.
pub(super) struct Program {
    descriptor: ProgramFd,
    pub(super) tag: Tag,
}

impl Program {
    /// Attaches the program to the link with index `link`. The kernel replaces an earlier version atomically.
    pub(super) fn attach(&self, socket: &mut Socket, link: u32) -> Result<(), Error> {
        shaping::put_hooks(socket, link)?;
        socket
            .request(tc::put_port_filter(link, self.descriptor.as_fd()), NLM_F_CREATE | NLM_F_REPLACE)
            .map_err(|error| shaping::creation_error(error, "filter add bpf", "cls_bpf"))
    }
}

/// Returns the program, after it has passed its test.
///
/// A failure lasts as long as the process too, because the ports and the nftables rules must agree on whether frames
/// get a mark.
pub(super) fn program() -> Result<&'static Program, Error> {
    static PROGRAM: OnceLock<Result<Program, String>> = OnceLock::new();
    match PROGRAM.get_or_init(load_or_log) {
        Ok(program) => Ok(program),
        Err(reason) => Err(Error::NoPortFilter { reason: reason.clone() }),
    }
}

fn load_or_log() -> Result<Program, String> {
    let error = match load_any() {
        Ok(program) => return Ok(program),
        Err(error) => error.to_string(),
    };
    tracing::warn!(%error, "failed to load the BPF filter; overlay containers lose checksum offload, which is slow");
    // The log has any other hint, and the verifier's output.
    let reason = model::split_hint(&error).0.lines().next().unwrap_or_default();
    Err(reason.to_owned())
}

fn load_any() -> Result<Program, Failure> {
    if !user_namespace::is_initial() {
        return Err("the daemon runs in a user namespace, such as an unprivileged LXC container".into());
    }

    // Before Linux 5.11, all of root's programs count against this limit. Raising it fails without CAP_SYS_RESOURCE,
    // but the systemd unit has done that.
    let _ = rustix::process::setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None });

    if Path::new(BTF).exists() {
        match load(&layout::FROM_BTF) {
            Ok(program) => return Ok(program),
            Err(error) => tracing::info!(%error, "failed to load the BPF filter with the kernel's BTF; trying without"),
        }
    }
    load(&layout::from_verifier()?)
}

fn load(layout: &layout::Layout) -> Result<Program, Failure> {
    let mut loader = EbpfLoader::new();
    if *layout != layout::FROM_BTF {
        loader.btf(None);
    }
    let must_exist = true;
    loader.override_global("layout", layout, must_exist).override_global("checked_mark", &MARK, must_exist);
    let mut object = loader.load(OBJECT)?;

    let classifier: &mut SchedClassifier = object.program_mut("from_port").ok_or("no program")?.try_into()?;
    if let Err(error) = classifier.load() {
        let ProgramError::LoadError { io_error, verifier_log } = error else { return Err(error.into()) };
        return Err(format!("the kernel rejects the program: {io_error}\n{verifier_log}").into());
    }

    let program = Program { descriptor: classifier.fd()?.try_clone()?, tag: Tag(classifier.info()?.tag()) };
    self_test::run(&program)?;
    Ok(program)
}
