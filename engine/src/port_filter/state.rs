//! Keeps the program's maps in line with their desired entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use kernel::{Error, Kernel, PortFilter};
use plan::Neighbor;
use plan::port_filter::maps::{self, Entries, Key};

use crate::port_filter::port_entries::Port;
use crate::port_filter::{PortId, Readiness, Segment};

pub(super) struct State {
    pub(super) kernel: Arc<dyn Kernel>,
    pub(super) program: Option<Arc<dyn PortFilter>>,
    pub(super) readiness: Readiness,
    /// The changes accumulate until there is a program.
    pub(super) entries: Entries,
    pub(super) ports: BTreeMap<PortId, Port>,
    pub(super) port_numbers: BTreeSet<u16>,
    pub(super) last_port_number: u16,
    pub(super) segments: BTreeMap<Segment, SegmentState>,
    /// The keys of replaced rules, and when to delete them.
    pub(super) retired: Vec<(Instant, Vec<Key>)>,
    last_id: u32,
}

pub(super) struct SegmentState {
    pub(super) id: u32,
    /// The index of the tunnel or the uplink, or 0.
    pub(super) uplink: u32,
    pub(super) sources: BTreeSet<Neighbor>,
}

impl State {
    pub(super) fn new(kernel: Arc<dyn Kernel>) -> Self {
        Self {
            kernel,
            program: None,
            readiness: Readiness::default(),
            entries: Entries::default(),
            ports: BTreeMap::new(),
            port_numbers: BTreeSet::new(),
            last_port_number: 0,
            segments: BTreeMap::new(),
            retired: Vec::new(),
            last_id: 0,
        }
    }

    /// Returns an ID for a segment or for rules, which is never 0.
    pub(super) fn next_id(&mut self) -> u32 {
        self.last_id = self.last_id % u32::MAX + 1;
        self.last_id
    }

    /// Returns the program. If it is new, first gives it to the ports that have waited for it.
    pub(super) fn load(&mut self) -> Result<Arc<dyn PortFilter>, Error> {
        if let Some(program) = &self.program {
            return Ok(Arc::clone(program));
        }

        let program: Arc<dyn PortFilter> = self.kernel.load_port_filter()?.into();
        self.program = Some(Arc::clone(&program));
        self.converge_all();
        Ok(program)
    }

    /// Writes the changed entries, even after a failure, and returns the first error. The next call retries.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        let Some(program) = &self.program else { return Ok(()) };
        let changes = self.entries.take_changes();
        let puts = changes.puts.into_iter().map(|(key, value)| (key, Some(value)));
        let deletions = changes.deletions.into_iter().map(|key| (key, None));

        let mut result = Ok(());
        for (key, value) in puts.chain(deletions) {
            let written = match value {
                Some(value) => program.put(&key, &value),
                None => program.delete(&key),
            };
            if written.is_err() {
                self.entries.retry(key);
            }
            result = result.and(written);
        }
        result
    }

    pub(super) fn flush_or_log(&mut self) {
        if let Err(error) = self.flush() {
            tracing::warn!(%error, "failed to update the BPF filter; will retry");
        }
    }

    pub(super) fn delete_retired(&mut self) {
        let now = Instant::now();
        for (_, keys) in self.retired.extract_if(.., |(due, _)| *due <= now) {
            for key in &keys {
                self.entries.remove(key);
            }
        }
    }

    /// Returns the state of `segment`, after declaring it if necessary.
    pub(super) fn segment(&mut self, segment: &Segment) -> &mut SegmentState {
        let id = match self.segments.get(segment) {
            Some(known) => known.id,
            None => self.next_id(),
        };
        self.segments.entry(segment.clone()).or_insert(SegmentState { id, uplink: 0, sources: BTreeSet::new() })
    }

    pub(super) fn update_sources(
        &mut self,
        segment: &Segment,
        remove: impl IntoIterator<Item = Neighbor>,
        add: impl IntoIterator<Item = Neighbor>,
    ) {
        let Some(segment) = self.segments.get_mut(segment) else { return };
        for pair in remove {
            segment.sources.remove(&pair);
            self.entries.remove(&maps::source(segment.id, pair).0);
        }
        for pair in add {
            segment.sources.insert(pair);
            self.entries.put(maps::source(segment.id, pair));
        }
    }

    pub(super) fn forget_segment(&mut self, segment: &Segment) {
        if !self.segments.contains_key(segment) {
            return;
        }
        for id in self.ports_in(segment) {
            self.forget_interface(&id);
        }

        let Some(forgotten) = self.segments.remove(segment) else { return };
        for pair in forgotten.sources {
            self.entries.remove(&maps::source(forgotten.id, pair).0);
        }
    }
}
