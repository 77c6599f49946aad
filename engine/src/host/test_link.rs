//! Namespaces for tests of the network between hosts, which are gone with the test.

use crate::Error;
use crate::context::Context;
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

fn test_directory(cx: &Context) -> PathBuf {
    cx.intents.path().join("tests")
}

/// Makes this host's end of a link to another one.
pub(crate) fn open_test_link(cx: &Context, end: &TestEnd) -> Result<TestLink, Error> {
    let failed = Error::kernel("create a test tunnel to", end.remote);
    // The same VNI may be tested in both directions at once only if two hosts are one.
    let path = test_directory(cx).join(format!("{}-{}", end.vni.get(), end.address.addr()));
    let id = cx.kernel.create_namespace(&path, true).map_err(Error::kernel("create a test tunnel to", end.remote))?;
    let link = TestLink { kernel: Arc::clone(&cx.kernel), path: path.clone() };
    if let Some(plan) = plan::test_link(end) {
        let place = Netns::Overlay(SandboxPath { path, id });
        cx.kernel.apply(&place, plan.link.tag, &plan::delta(&plan, None)).map_err(failed)?;
    }
    Ok(link)
}

/// At the start: those that a daemon had when it was killed.
pub(crate) fn remove_test_links(cx: &Context) {
    let left = cx.kernel.namespaces(&test_directory(cx)).unwrap_or_default();
    for path in left {
        drop(TestLink { kernel: Arc::clone(&cx.kernel), path });
    }
}
