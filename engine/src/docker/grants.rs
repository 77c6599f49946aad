//! Records which pools Docker was granted for each network that it is creating.
//!
//! Docker's request to create a network names its subnets, but not their ranges. The only thing that it has in common
//! with the earlier requests for pools is the address space, so the frontend hands out a new one for every creation.
//! The daemon may restart between those requests, but Docker does not, so the records are in the runtime directory.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::docker::pool::PoolSource;
use crate::registry::addresses::pools::PoolId;
use crate::{Error, schema};

/// How long a record stays. It is far longer than the relay repeats a request.
const LIFETIME: Duration = Duration::from_secs(3600);
/// The line that ends a record. Docker 20.10 uses one address space for all networks, so what follows proves nothing.
const END: &str = "created";

/// Identifies the requests with which a runtime creates one network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreationId(pub u64);

/// A pool that was granted to a creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) id: PoolId,
    pub(super) source: PoolSource,
}

/// The pools of one creation, in the order in which Docker requested them.
#[derive(Debug, Default)]
pub(super) struct Grants(Vec<Grant>);

impl Grants {
    /// Reads the pools of `creation`. There are none if it is unknown or has succeeded.
    pub(super) fn of(cx: &Context, creation: Option<CreationId>) -> Self {
        creation.map_or_else(Self::default, |creation| Self::read(&path(cx, creation)))
    }

    fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap_or_default();
        if text.lines().any(|line| line == END) {
            return Self::default();
        }

        let mut grants: Vec<Grant> = Vec::new();
        for grant in text.lines().filter_map(|line| serde_json::from_str::<Grant>(line).ok()) {
            // If a request was repeated, Docker has received only the last response.
            grants.retain(|earlier| earlier.id.unnumbered() != grant.id.unnumbered());
            grants.push(grant);
        }
        Self(grants)
    }

    pub(super) fn contains(&self, id: &PoolId) -> bool {
        self.0.iter().any(|grant| grant.id == *id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = PoolId> {
        self.0.iter().map(|grant| grant.id)
    }

    pub(super) fn in_subnet(&self, subnet: IpNet) -> Vec<Grant> {
        self.0.iter().filter(|grant| grant.id.subnet == subnet).copied().collect()
    }
}

/// Adds a pool to the record of `creation`.
pub(super) fn record(cx: &Context, creation: CreationId, grant: Grant) -> Result<(), Error> {
    let path = path(cx, creation);
    append(cx, &path, &schema::json(&grant)).map_err(Error::file("write", &path))
}

fn append(cx: &Context, path: &Path, line: &[u8]) -> io::Result<()> {
    fs::create_dir_all(directory(cx))?;
    OpenOptions::new().create(true).append(true).open(path)?.write_all(&[line, b"\n"].concat())
}

/// Ends the record of a creation that has succeeded.
pub(super) fn finish(cx: &Context, creation: Option<CreationId>) {
    if let Some(creation) = creation
        && let Err(error) = append(cx, &path(cx, creation), END.as_bytes())
    {
        tracing::warn!(%error, "failed to record that a Docker network has taken its pools");
    }
}

/// Returns the pools of all creations that have not succeeded yet.
pub(super) fn all_pools(cx: &Context) -> Vec<PoolId> {
    let grants = records(cx).flat_map(|path| Grants::read(&path).0);
    grants.map(|grant| grant.id).collect()
}

/// Deletes the old records. Docker does not say when it gives up on a creation.
pub(super) fn sweep(cx: &Context) {
    for path in records(cx) {
        let modified = fs::metadata(&path).and_then(|metadata| metadata.modified());
        let is_old = modified.is_ok_and(|modified| modified.elapsed().is_ok_and(|age| age > LIFETIME));
        if is_old && let Err(error) = fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "failed to remove the record of a Docker network's pools");
        }
    }
}

fn records(cx: &Context) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory(cx)).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn path(cx: &Context, creation: CreationId) -> PathBuf {
    directory(cx).join(format!("{:016x}", creation.0))
}

fn directory(cx: &Context) -> PathBuf {
    cx.config.run_dir.join("docker-pools")
}
