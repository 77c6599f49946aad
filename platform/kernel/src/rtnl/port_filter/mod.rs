//! Loads the [port filter](plan::port_filter), changes its maps, and attaches it to links.
//!
//! Nothing is pinned. Each tc filter keeps the program and its maps alive, so traffic does not depend on the daemon.

mod flow_tables;
mod layout;
mod self_test;
mod syscall;

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use aya::maps::MapInfo;
use aya::programs::{ProgramError, ProgramInfo, SchedClassifier, TestRun, TestRunOptions};
use aya::{Ebpf, EbpfLoader, VerifierLogLevel};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use parking_lot::Mutex;
use plan::port_filter::maps::Key;
use plan::port_filter::{Attachment, CHECKED, Reason};
use plan::shaping::Hook;
use rustix::process::{Resource, Rlimit};
use syscall::Map;

use super::socket::Socket;
use super::{shaping, tc};
use crate::{Connection, Error, PortFilter, user_namespace};

/// The output of `cargo xtask bpf`.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../../../bpf/ports.o");
const PROGRAM: &str = "port_filter";

/// The kernel's description of its own types. Raspberry Pi OS has none.
const BTF: &str = "/sys/kernel/btf/vmlinux";

/// How long a failure to load the program is repeated, because each attempt can take a second.
const RETRY_DELAY: Duration = Duration::from_secs(60);

const TC_ACT_SHOT: u32 = 2;

/// Why the program cannot be used. It only becomes part of a message.
type Failure = Box<dyn StdError>;

/// A program that the kernel has accepted, and that has passed its test.
pub struct Program {
    object: Ebpf,
    id: u32,
    maps: BTreeMap<String, Map>,
}

impl Program {
    /// Loads and tests the program.
    ///
    /// # Errors
    /// Fails if BPF is unavailable, or the program fails its test. The failure is remembered for a while.
    pub fn load() -> Result<Self, Error> {
        static LAST_FAILURE: Mutex<Option<(Instant, String)>> = Mutex::new(None);
        let mut last_failure = LAST_FAILURE.lock();
        if let Some((time, reason)) = &*last_failure
            && time.elapsed() < RETRY_DELAY
        {
            return Err(Error::NoPortFilter { reason: reason.clone() });
        }

        let error = match load_any() {
            Ok(program) => return Ok(program),
            Err(error) => error.to_string(),
        };
        // The log has any other hint, and the verifier's output.
        let reason = model::split_hint(&error).0.lines().next().unwrap_or_default().to_owned();
        let previous = last_failure.replace((Instant::now(), reason.clone()));
        if previous.is_none_or(|(_, previous)| previous != reason) {
            tracing::warn!(%error, "failed to load the BPF filter; containers on overlays can forge IP addresses");
        }
        Err(Error::NoPortFilter { reason })
    }

    /// Returns whether the program would pass `frame` if port 0 received it (`BPF_PROG_TEST_RUN`).
    ///
    /// # Errors
    /// Fails if the kernel cannot run the test.
    pub fn passes(&self, frame: &[u8]) -> Result<bool, Failure> {
        let classifier: &SchedClassifier = self.object.program(PROGRAM).ok_or("no program")?.try_into()?;
        let result = classifier.test_run(TestRunOptions { data_in: Some(frame), ..TestRunOptions::default() })?;
        Ok(result.return_value != TC_ACT_SHOT)
    }

    fn with_map<T>(&self, name: &str, work: impl FnOnce(&Map) -> io::Result<T>) -> Result<T, Error> {
        let map = self.maps.get(name).ok_or(io::Error::from(io::ErrorKind::NotFound));
        map.and_then(work).map_err(|error| Error::io(format!("access the BPF map {name}"), &error))
    }
}

impl PortFilter for Program {
    fn id(&self) -> u32 {
        self.id
    }

    fn put(&self, key: &Key, value: &[u8]) -> Result<(), Error> {
        self.with_map(key.map.name(), |map| map.put(&key.bytes, value))
    }

    fn delete(&self, key: &Key) -> Result<(), Error> {
        self.with_map(key.map.name(), |map| map.delete(&key.bytes))
    }

    fn track(&self, port: u16, predecessor: Option<Attachment>) -> Result<bool, Error> {
        if let Some(predecessor) = predecessor {
            match flow_tables::inherit(&self.maps, port, predecessor) {
                Ok(()) => return Ok(true),
                Err(error) => tracing::debug!(%error, "cannot take over the flows of a port"),
            }
        }
        flow_tables::create(&self.maps, port).map_err(|error| Error::io("create BPF flow tables", &error))?;
        Ok(false)
    }

    fn add_flows(&self, port: u16, connections: &[Connection]) -> Result<(), Error> {
        flow_tables::add(&self.maps, port, connections).map_err(|error| Error::io("fill BPF flow tables", &error))
    }

    fn trim_flows(&self, port: u16) -> Result<usize, Error> {
        flow_tables::trim(&self.maps, port).map_err(|error| Error::io("trim BPF flow tables", &error))
    }

    fn untrack(&self, port: u16) -> Result<(), Error> {
        flow_tables::delete(&self.maps, port).map_err(|error| Error::io("delete BPF flow tables", &error))
    }

    fn drops(&self, reason: Reason) -> Result<u64, Error> {
        self.with_map("drops", |map| map.get(&(reason as u32).to_ne_bytes()).map(u64::from_ne_bytes))
    }
}

/// Attaches a program to the link with index `link`. The kernel replaces an earlier one atomically.
pub(super) fn attach(socket: &mut Socket, link: u32, hook: Hook, filter: Attachment) -> Result<(), Error> {
    let program = syscall::open_program(filter.program).map_err(|error| Error::io("open the BPF filter", &error))?;
    shaping::put_hooks(socket, link)?;
    socket
        .request(tc::put_port_filter(link, hook, program.as_fd(), filter.port), NLM_F_CREATE | NLM_F_REPLACE)
        .map_err(|error| shaping::creation_error(error, "filter add bpf", "cls_bpf"))
}

fn load_any() -> Result<Program, Failure> {
    if !user_namespace::is_initial() {
        return Err("the daemon runs in a user namespace, such as an unprivileged LXC container".into());
    }

    // Before Linux 5.11, the full capacity of all of root's maps counts against this limit. Raising it needs
    // CAP_SYS_RESOURCE, which the Docker plugin has. The systemd unit sets the limit instead.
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
    let own_types;
    let mut loader = EbpfLoader::new();
    // By default, aya asks for a trace of every instruction, and repeats a failed load with larger and larger buffers.
    // That can take minutes, during which containers cannot start. This level still has the reason for a rejection.
    loader.verifier_log_level(VerifierLogLevel::STATS);
    if *layout != layout::FROM_BTF {
        // aya always relocates the program, which changes nothing if the target has the program's own types.
        own_types = aya_obj::Object::parse(OBJECT)?.btf.ok_or("no type information")?;
        loader.btf(&own_types);
    }
    let must_exist = true;
    loader.override_global("layout", layout, must_exist).override_global("checked_priority", &CHECKED, must_exist);
    let mut object = loader.load(OBJECT)?;

    let classifier: &mut SchedClassifier = object.program_mut(PROGRAM).ok_or("no program")?.try_into()?;
    if let Err(error) = classifier.load() {
        let ProgramError::LoadError { io_error, verifier_log } = error else { return Err(error.into()) };
        return Err(format!("the kernel rejects the program: {io_error}\n{verifier_log}").into());
    }

    let info = classifier.info()?;
    let program = Program { id: info.id(), maps: open_maps(&info)?, object };
    self_test::run(&program)?;
    Ok(program)
}

/// Opens the maps of a program, and returns them by name.
fn open_maps(program: &ProgramInfo) -> Result<BTreeMap<String, Map>, Failure> {
    let mut maps = BTreeMap::new();
    for id in program.map_ids()?.unwrap_or_default() {
        let info = MapInfo::from_id(id)?;
        maps.insert(info.name_as_str().unwrap_or_default().to_owned(), Map::open(&info)?);
    }
    Ok(maps)
}
