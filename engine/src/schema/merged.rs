//! The records in `merged/<old ID>/`, which name the new ID of a network that is being merged into another one.

use model::NetworkId;
use store::Store;

use crate::Error;
use crate::schema::{MERGED, keys};

pub(crate) fn key(old: &NetworkId) -> String {
    format!("{MERGED}{old}/")
}

/// Returns the old and new IDs of the unfinished switches.
pub(crate) fn pending(local: &dyn Store) -> Result<Vec<(NetworkId, NetworkId)>, Error> {
    let mut found = Vec::new();
    for entry in local.list(MERGED).map_err(Error::store("list", MERGED))?.0 {
        if let Ok(old) = keys::parts(&entry.key, MERGED).concat().parse()
            && let Ok(new) = String::from_utf8_lossy(&entry.value).parse()
        {
            found.push((old, new));
        }
    }
    Ok(found)
}
