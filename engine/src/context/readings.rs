//! Lets the steps of one reconciliation share a single reading of a sandbox's interfaces, addresses and routes.

use std::collections::HashMap;
use std::thread::{self, ThreadId};

use kernel::{Error, Kernel, Netns};
use model::NamespaceId;
use parking_lot::Mutex;
use plan::ObservedLink;

/// The readings that threads are sharing among their own steps.
#[derive(Default)]
pub(crate) struct Readings(Mutex<HashMap<ThreadId, Reading>>);

struct Reading {
    namespace: NamespaceId,
    links: Option<Vec<ObservedLink>>,
    /// Counts the calls of [`Readings::invalidate`], which may happen while the kernel is being read.
    version: u64,
}

/// Ends the sharing when dropped.
pub(crate) struct Shared<'a>(&'a Readings);

impl Drop for Shared<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&thread::current().id());
    }
}

impl Readings {
    /// Makes this thread's next reading of `namespace` serve its later ones too. A step that changes what a later one
    /// reads must call [`Self::invalidate`].
    pub(crate) fn share(&self, namespace: &NamespaceId) -> Shared<'_> {
        let reading = Reading { namespace: namespace.clone(), links: None, version: 0 };
        self.0.lock().insert(thread::current().id(), reading);
        Shared(self)
    }

    /// Discards the readings of a sandbox that has changed. This precedes the handlers of its event, so that a step
    /// with an older view cannot undo their work.
    pub(crate) fn invalidate(&self, namespace: &NamespaceId) {
        for reading in self.0.lock().values_mut() {
            if reading.namespace == *namespace {
                reading.links = None;
                reading.version += 1;
            }
        }
    }

    /// Returns whether this thread shares its reading of `namespace`.
    pub(crate) fn is_sharing(&self, namespace: &NamespaceId) -> bool {
        self.0.lock().get(&thread::current().id()).is_some_and(|reading| reading.namespace == *namespace)
    }

    /// Returns all links in `netns`, from this thread's shared reading if there is one.
    pub(crate) fn links(&self, kernel: &dyn Kernel, netns: &Netns) -> Result<Vec<ObservedLink>, Error> {
        let Netns::Sandbox(sandbox) = netns else { return kernel.observe(netns, None) };
        let thread = thread::current().id();
        let version = match self.0.lock().get(&thread).filter(|reading| reading.namespace == sandbox.id) {
            Some(Reading { links: Some(links), .. }) => return Ok(links.clone()),
            Some(reading) => Some(reading.version),
            None => None,
        };

        let links = kernel.observe(netns, None)?;
        if let Some(reading) = self.0.lock().get_mut(&thread)
            && Some(reading.version) == version
        {
            reading.links = Some(links.clone());
        }
        Ok(links)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kernel::fake::FakeKernel;

    use super::*;

    #[test]
    fn reading_serves_its_own_thread_until_the_sandbox_changes() {
        let kernel = FakeKernel::new();
        let [sandbox, other] = ["/run/netns/a", "/run/netns/b"].map(|path| kernel.add_namespace(Path::new(path)));
        let readings = Readings::default();
        let asks_kernel = |sandbox: &kernel::SandboxPath| {
            let before = kernel.counts().reads;
            readings.links(&kernel, &Netns::Sandbox(sandbox.clone())).unwrap();
            kernel.counts().reads > before
        };

        let shared = readings.share(&sandbox.id);
        assert!(asks_kernel(&sandbox));
        assert!(asks_kernel(&other));
        readings.invalidate(&other.id);
        assert!(!asks_kernel(&sandbox));
        assert!(thread::scope(|scope| scope.spawn(|| asks_kernel(&sandbox)).join().unwrap()));

        readings.invalidate(&sandbox.id);
        assert!(asks_kernel(&sandbox));
        assert!(!asks_kernel(&sandbox));
        drop(shared);
        assert!(asks_kernel(&sandbox));
    }
}
