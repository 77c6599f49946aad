//! This host's place in a cluster: its managed store, its address, and its gossip with an external store.

pub(crate) mod address_watch;
pub(crate) mod gossip;
pub(crate) mod vtep;

use std::net::IpAddr;
use std::sync::Arc;

use ::cluster::{Advertised, Cluster, ManagedStore};
use axum::http::StatusCode;
use engine::Engine;
use kernel::Kernel;
use model::ErrorCode;
use model::cluster::Outcome;

use crate::Error;
use crate::cluster::vtep::Address;
use crate::config::{Config, Setting, parse_advertise};
use crate::http::response;
use crate::http::response::{ApiError, ApiResult};

/// The cluster, and what is needed to choose this host's address in it.
pub(crate) struct Managed {
    pub(crate) cluster: Cluster,
    /// The configuration as it was loaded, without the settings of a managed cluster.
    pub(crate) config: Config,
    pub(crate) kernel: Arc<dyn Kernel>,
}

impl std::fmt::Debug for Managed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.cluster.fmt(f)
    }
}

impl Managed {
    /// Returns the configuration with which the engine uses a managed store.
    pub(crate) fn configure(&self, store: &ManagedStore) -> Config {
        let mut config = self.config.clone();
        config.store.address = store.address.clone();
        config
    }

    /// Runs a command that needs this host's address, and remembers the address if the command succeeds.
    pub(crate) fn with_address(
        &self,
        engine: &Engine,
        choice: Option<&str>,
        peers: &[IpAddr],
        command: impl FnOnce(Advertised) -> Result<Outcome, ::cluster::Error>,
    ) -> ApiResult {
        let address = self.choose_address(choice, peers)?;
        let Address { advertised, local, .. } = address;
        let encryption_support = engine.encryption().check_support();

        let mut outcome = command(Advertised { address: advertised, local })?;
        match encryption_support {
            Ok(warning) => outcome.warnings.extend(warning.map(String::from)),
            Err(error) => outcome.warnings.push(format!("a cluster encrypts by default, but {error}")),
        }

        address.remember(&self.config);
        // A host without peers founds the store, whereas one that joins may be a client, which can move freely.
        if peers.is_empty() && address.is_leased(&*self.kernel) {
            outcome.warnings.push(format!(
                "{advertised} is a dynamic address, and the store stops if it changes; hint: reserve the addresses of \
                 the first three hosts on your router, or make them static"
            ));
        }
        if address.is_translated() {
            outcome.warnings.push(format!(
                "{advertised} is on none of this host's interfaces, so it must be forwarded to {local}; hint: if this \
                 host is not behind one-to-one NAT, run `trunkline cluster leave` and correct --advertise"
            ));
        }
        Ok(response::json(StatusCode::ACCEPTED, &outcome))
    }

    /// Returns the operator's `choice`, the configured address, the one in use, or the one that reaches `peers`.
    pub(crate) fn choose_address(&self, choice: Option<&str>, peers: &[IpAddr]) -> Result<Address, ApiError> {
        let kernel = &*self.kernel;
        let chosen = match choice {
            Some(choice) => {
                let setting = choice_setting(choice)?;
                Some(vtep::resolve(&setting, kernel)?)
            }
            None => None,
        };
        if let Some(setting) = &self.config.advertise {
            let configured = vtep::resolve(setting, kernel)?;
            let advertised = configured.advertised;
            if let Some(chosen) = &chosen
                && chosen.advertised != advertised
            {
                let message = format!("the daemon is configured to advertise {advertised}; hint: omit --advertise");
                return Err(ApiError::invalid(message).with_code(ErrorCode::InvalidConfig));
            }
            return Ok(chosen.unwrap_or(configured));
        }
        if let Some(chosen) = chosen {
            return Ok(chosen);
        }

        if let Some(last) = Address::remembered(&self.config)
            && let Some(in_use) = last.follow(kernel)
        {
            return Ok(in_use);
        }
        match vtep::detect(kernel, peers) {
            Some(detected) => Ok(detected),
            None => Ok(vtep::only_address(kernel)?),
        }
    }
}

fn choice_setting(choice: &str) -> Result<Setting<crate::config::Advertise>, Error> {
    let place = "the cluster command";
    let value = parse_advertise(choice).map_err(|reason| crate::config::setting("advertise", place, reason))?;
    Ok(Setting { value, place: place.to_owned() })
}
