//! Where endpoints' links live.

use kernel::{Netns, SandboxPath};
use model::Attachment;
use std::path::Path;

/// The path of an attachment that is in no sandbox: its link, if there is one, waits in the host's namespace.
pub(crate) const HOST: &str = "/proc/self/ns/net";

/// Where an attachment's link lives.
pub(crate) fn place(attachment: &Attachment) -> Netns {
    if attachment.path == Path::new(HOST) {
        return Netns::Host;
    }
    Netns::Sandbox(SandboxPath { path: attachment.path.clone(), id: attachment.namespace.clone() })
}
