//! Serializes requests that take the kernel's RTNL lock.
//!
//! The kernel handles these requests one at a time. Threads that contend for the lock waste CPU time by spinning
//! (`mutex_spin_on_owner`) or retrying (addrconf.c, `addrconf_sysctl_disable`), so they queue here instead.
//!
//! An uncontended caller runs its work inline. Otherwise one worker thread runs the queued work in order. Unlike
//! passing a mutex between sleeping threads, this needs no wakeup between requests and keeps the kernel's data in one
//! CPU's cache.

use crate::{Error, namespace::Namespace};
use std::{
    any::Any,
    collections::VecDeque,
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, TryLockError, mpsc::sync_channel},
    thread,
    time::Duration,
};

/// A queued job. Its argument is the namespace of the executing thread, if known.
type Work = Box<dyn FnOnce(Option<&Arc<Namespace>>) + Send>;

/// The worker's nice value. It has high priority because all callers wait for it.
const WORKER_NICE: i32 = -15;

/// How long the idle worker waits before exiting.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A queue that runs jobs one at a time.
pub(crate) struct RtnlQueue {
    shared: Arc<Shared>,
}

struct Shared {
    exclusive: Mutex<()>,
    state: Mutex<State>,
    wake: Condvar,
    /// The worker's namespace. A worker spawned from inside a sandbox would otherwise keep that sandbox alive.
    host: Arc<Namespace>,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Work>,
    thread: Thread,
    closed: bool,
}

/// The state of the worker thread.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Thread {
    #[default]
    None,
    Asleep,
    Busy,
}

impl RtnlQueue {
    pub(crate) fn new(host: Arc<Namespace>) -> Self {
        let shared = Shared { exclusive: Mutex::default(), state: Mutex::default(), wake: Condvar::new(), host };
        Self { shared: Arc::new(shared) }
    }

    /// Runs `work` exclusively, inline or on the worker, and returns its result. `work` receives the namespace of the
    /// executing thread, if known.
    ///
    /// # Errors
    /// Fails if the worker exits without running the job.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Option<&Arc<Namespace>>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        if let Some(_guard) = self.shared.try_acquire() {
            return Ok(work(None));
        }
        let (sender, done) = sync_channel::<Result<T, Box<dyn Any + Send>>>(1);
        let work: Work = Box::new(move |home| {
            // The send cannot fail, because the caller blocks on the receiver.
            let _ = sender.send(catch_unwind(AssertUnwindSafe(|| work(home))));
        });
        if let Err(work) = self.shared.enqueue(work) {
            let _guard = self.shared.acquire();
            work(None);
        }
        match done.recv() {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => Err(Error::io("wait for the netlink request queue", &io::ErrorKind::BrokenPipe.into())),
        }
    }
}

impl Drop for RtnlQueue {
    fn drop(&mut self) {
        self.shared.state().closed = true;
        self.shared.wake.notify_all();
    }
}

impl Shared {
    fn try_acquire(&self) -> Option<MutexGuard<'_, ()>> {
        match self.exclusive.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    fn acquire(&self) -> MutexGuard<'_, ()> {
        self.exclusive.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues `work` for the worker, or returns it if the worker cannot be spawned.
    fn enqueue(self: &Arc<Self>, work: Work) -> Result<(), Work> {
        let mut state = self.state();
        if state.thread == Thread::None {
            let shared = Arc::clone(self);
            if thread::Builder::new().name("kernel-turn".into()).spawn(move || shared.run()).is_err() {
                return Err(work);
            }
            state.thread = Thread::Busy;
        }
        state.waiting.push_back(work);
        if std::mem::replace(&mut state.thread, Thread::Busy) == Thread::Asleep {
            drop(state);
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Runs the worker loop until the queue is closed or stays idle.
    fn run(&self) {
        let entered = self.host.enter_permanently().inspect_err(|error| {
            tracing::error!(%error, "netlink thread failed to enter the host network namespace");
        });
        let home = entered.is_ok().then_some(&self.host);
        raise_priority();
        let mut state = self.state();
        loop {
            if !state.waiting.is_empty() {
                drop(state);
                self.drain(home);
                state = self.state();
                continue;
            }
            if state.closed {
                break;
            }
            state.thread = Thread::Asleep;
            let (back, waited) = self.wake.wait_timeout(state, IDLE_TIMEOUT).unwrap_or_else(PoisonError::into_inner);
            state = back;
            if waited.timed_out() && state.waiting.is_empty() {
                break;
            }
            state.thread = Thread::Busy;
        }
        state.thread = Thread::None;
    }

    /// Runs queued jobs until none remain.
    fn drain(&self, home: Option<&Arc<Namespace>>) {
        let _guard = self.acquire();
        loop {
            let Some(work) = self.state().waiting.pop_front() else { return };
            work(home);
        }
    }
}

/// Raises the calling thread's priority so that the callers it wakes do not preempt it and stall the queue.
///
/// Linux wakes a thread on the waker's CPU if the other CPUs appear busy, as halted vCPUs do (kernel/sched/fair.c,
/// `available_idle_cpu`, `vcpu_is_preempted`). Has no effect without CAP_SYS_NICE or a sufficient RLIMIT_NICE.
fn raise_priority() {
    if let Err(error) = rustix::process::setpriority_process(None, WORKER_NICE) {
        tracing::debug!(%error, "failed to raise the priority of the netlink thread");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc::channel;

    fn queue() -> RtnlQueue {
        RtnlQueue::new(Arc::new(Namespace::current().unwrap()))
    }

    /// Blocks the queue until the returned sender is dropped.
    fn block<'scope>(
        queue: &'scope RtnlQueue,
        scope: &'scope thread::Scope<'scope, '_>,
    ) -> std::sync::mpsc::Sender<()> {
        let (go, gone) = channel::<()>();
        let (began, begun) = channel();
        scope.spawn(move || {
            queue.run(move |_| {
                began.send(()).unwrap();
                let _ = gone.recv();
            })
        });
        begun.recv().unwrap();
        go
    }

    fn waiting(queue: &RtnlQueue) -> usize {
        queue.shared.state().waiting.len()
    }

    #[test]
    fn uncontended_job_runs_on_calling_thread() {
        let queue = queue();
        assert_eq!(queue.run(|_| thread::current().id()).unwrap(), thread::current().id());
        assert!(queue.shared.state().thread == Thread::None);
    }

    #[test]
    fn contended_jobs_run_serially_on_one_worker() {
        let (queue, inside) = (queue(), Arc::new(AtomicUsize::new(0)));
        let threads = thread::scope(|scope| {
            let first = block(&queue, scope);
            let work = |n: usize| {
                let (queue, inside) = (&queue, Arc::clone(&inside));
                move || {
                    queue.run(move |_| {
                        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "jobs ran concurrently");
                        thread::yield_now();
                        inside.fetch_sub(1, Ordering::SeqCst);
                        (n, thread::current().id())
                    })
                }
            };
            let callers: Vec<_> = (0..32).map(|n| scope.spawn(work(n))).collect();
            while waiting(&queue) < 32 {
                thread::yield_now();
            }
            drop(first);
            let done = callers.into_iter().enumerate().map(|(n, thread)| {
                let (result, id) = thread.join().unwrap().unwrap();
                assert_eq!(result, n, "received the result of a different job");
                id
            });
            done.collect::<std::collections::HashSet<_>>()
        });
        assert_eq!(threads.len(), 1, "{threads:?}");
    }

    #[test]
    fn job_panic_propagates_only_to_its_caller() {
        let queue = queue();
        thread::scope(|scope| {
            let first = block(&queue, scope);
            let (queue, others) = (&queue, ["before", "after"]);
            let panics = scope.spawn(|| queue.run(|_| panic!("on purpose")));
            let fine = others.map(|word| scope.spawn(move || queue.run(move |_| word)));
            while waiting(queue) < 3 {
                thread::yield_now();
            }
            drop(first);
            assert!(panics.join().is_err());
            assert_eq!(fine.map(|t| t.join().unwrap().unwrap()), others);
        });
        assert_eq!(queue.run(|_| 1).unwrap(), 1);
    }
}
