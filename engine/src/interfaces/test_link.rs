//! Temporary tunnels for testing connectivity between hosts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kernel::{Kernel, Netns, SandboxPath};
use plan::TestEnd;

use crate::Error;
use crate::context::Context;

/// The local end of a test tunnel, in its own network namespace. Dropping it removes the namespace.
pub struct TestLink {
    kernel: Arc<dyn Kernel>,
    path: PathBuf,
}

impl TestLink {
    /// Returns the path of the tunnel's network namespace.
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

/// Creates the local end of a test tunnel to another host.
pub(crate) fn open_test_link(cx: &Context, end: &TestEnd) -> Result<TestLink, Error> {
    let failed = Error::kernel("create a test tunnel to", end.remote);
    // Include the address in the name, because both ends share a VNI and could be on the same machine.
    let path = test_directory(cx).join(format!("{}-{}", end.vni.get(), end.address.addr()));
    let id = cx.kernel.create_namespace(&path, true).map_err(&failed)?;
    let link = TestLink { kernel: Arc::clone(&cx.kernel), path: path.clone() };

    let own = cx.this_host.address();
    let local = if own.vtep == Some(end.local) { own.local.unwrap_or(end.local) } else { end.local };
    if let Some(plan) = plan::test_link(&TestEnd { local, ..*end }) {
        let netns = Netns::Overlay(SandboxPath { path, id });
        cx.kernel.apply(&netns, plan.link.tag, &plan::delta(&plan, None)).map_err(&failed)?;
    }
    Ok(link)
}

/// Removes the test namespaces left behind by a daemon that was killed.
pub(crate) fn remove_leftovers(cx: &Context) {
    let left = cx.kernel.namespaces(&test_directory(cx)).unwrap_or_default();
    for path in left {
        drop(TestLink { kernel: Arc::clone(&cx.kernel), path });
    }
}
