//! Lets the engine sign and verify records with the hosts' certificates.

use crate::node::Node;
use crate::trust::proof;
use engine::HostSigner;
use model::HostId;
use std::fmt;
use std::sync::Arc;

pub(super) struct Signer(pub(super) Arc<Node>);

impl HostSigner for Signer {
    fn sign(&self, message: &[u8]) -> Result<String, String> {
        proof::sign(&self.0.state().identity, message).map_err(|error| error.message)
    }

    fn verify(&self, host: &HostId, message: &[u8], proof: &str) -> bool {
        proof::verify(&self.0.state().ca, host, message, proof)
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}
