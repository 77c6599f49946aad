//! CPU affinity of the writer thread.
//!
//! The writer thread exists so that a commit overlaps the submitter's own work. In a VM, however, the scheduler treats
//! a halted vCPU as preempted (`available_idle_cpu` and `vcpu_is_preempted`, used in kernel/sched/fair.c) and runs the
//! writer on the submitter's CPU while another CPU is idle. A lone submitter therefore excludes its own CPU from the
//! writer's affinity mask. This is only an optimization, and is skipped on errors or with a single CPU.

use rustix::thread::{Pid, gettid, sched_getaffinity, sched_getcpu, sched_setaffinity};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Sentinel for "no CPU is excluded".
const NONE: usize = usize::MAX;

/// Lets submitters adjust the writer thread's CPU affinity.
#[derive(Debug)]
pub(super) struct Placement {
    thread: OnceLock<Pid>,
    /// The CPU currently excluded from the writer's affinity mask.
    avoided: AtomicUsize,
}

impl Default for Placement {
    fn default() -> Self {
        Self { thread: OnceLock::new(), avoided: AtomicUsize::new(NONE) }
    }
}

impl Placement {
    /// Registers the calling thread as the writer.
    pub(super) fn register_writer(&self) {
        let _ = self.thread.set(gettid());
    }

    /// Excludes the calling thread's CPU from the writer's affinity mask.
    pub(super) fn avoid_current_cpu(&self) {
        self.exclude(sched_getcpu());
    }

    /// Lets the writer run on any CPU. Used when there are several submitters.
    pub(super) fn allow_all_cpus(&self) {
        self.exclude(NONE);
    }

    fn exclude(&self, cpu: usize) {
        if self.avoided.load(Relaxed) == cpu {
            return;
        }
        // Assume that the calling thread has the affinity mask of the whole process.
        let (Some(thread), Ok(mut cpus)) = (self.thread.get(), sched_getaffinity(None)) else { return };
        if cpu != NONE {
            cpus.unset(cpu);
        }
        if cpus.count() > 0 && sched_setaffinity(Some(*thread), &cpus).is_ok() {
            self.avoided.store(cpu, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_affinity_excludes_callers_cpu() {
        let allowed = sched_getaffinity(None).unwrap();
        let placement = Placement::default();
        // This has no effect until a writer thread is registered.
        placement.avoid_current_cpu();
        assert_eq!(placement.avoided.load(Relaxed), NONE);
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let ready = std::sync::Barrier::new(2);
        std::thread::scope(|scope| {
            let (placement, ready) = (&placement, &ready);
            scope.spawn(move || {
                placement.register_writer();
                ready.wait();
                let _ = stopped.recv();
            });
            ready.wait();
            let thread = *placement.thread.get().unwrap();
            placement.avoid_current_cpu();
            let avoided = placement.avoided.load(Relaxed);
            let now = sched_getaffinity(Some(thread)).unwrap();
            if allowed.count() > 1 {
                assert!(allowed.is_set(avoided) && !now.is_set(avoided));
                assert_eq!(now.count(), allowed.count() - 1);
            } else {
                assert_eq!((avoided, now), (NONE, allowed));
            }
            placement.allow_all_cpus();
            assert_eq!(sched_getaffinity(Some(thread)).unwrap(), allowed);
            drop(stop);
        });
    }
}
