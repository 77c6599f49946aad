//! Namespaces for tests of the network between hosts, which are gone with the test.

use crate::{Engine, Error};
use kernel::{Kernel, Netns, SandboxPath};
use plan::TestEnd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// One end of a link between two hosts, alone in a network namespace. It goes when this is dropped.
pub struct TestLink {
    kernel: Arc<dyn Kernel>,
    path: PathBuf,
}

impl TestLink {
    /// The namespace's file.
    pub fn namespace(&self) -> &Path {
        &self.path
    }
}

impl Drop for TestLink {
    fn drop(&mut self) {
        if let Err(error) = self.kernel.remove_namespace(&self.path) {
            tracing::warn!(%error, "failed to remove the connectivity test namespace; will retry at the next startup");
        }
    }
}

impl Engine {
    fn test_directory(&self) -> PathBuf {
        self.intents.path().join("tests")
    }

    /// Makes this host's end of a link to another one.
    ///
    /// # Errors
    /// [`Error::Kernel`]: the kernel refuses it, because another product has the UDP port, say.
    pub fn open_test_link(&self, end: &TestEnd) -> Result<TestLink, Error> {
        let failed = Error::kernel("create a test tunnel to", end.remote);
        // The same VNI may be tested in both directions at once only if two hosts are one.
        let path = self.test_directory().join(format!("{}-{}", end.vni.get(), end.address.addr()));
        let id =
            self.kernel.create_namespace(&path, true).map_err(Error::kernel("create a test tunnel to", end.remote))?;
        let link = TestLink { kernel: Arc::clone(&self.kernel), path: path.clone() };
        if let Some(plan) = plan::test_link(end) {
            let place = Netns::Overlay(SandboxPath { path, id });
            self.kernel.apply(&place, plan.link.tag, &plan::delta(&plan, None)).map_err(failed)?;
        }
        Ok(link)
    }

    /// At the start: those that a daemon had when it was killed.
    pub(crate) fn remove_test_links(&self) {
        let left = self.kernel.namespaces(&self.test_directory()).unwrap_or_default();
        for path in left {
            drop(TestLink { kernel: Arc::clone(&self.kernel), path });
        }
    }
}
