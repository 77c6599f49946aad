//! Attaches and detaches the containers of rootless Podman, whose requests can come from any local user.
//!
//! This module only authorizes a request and rewrites it. The ordinary pipeline does the rest.

mod restrict;

use std::time::Instant;

use model::request::{ConnectRequest, DisconnectRequest, Target};
use model::rootless::{Account, split_user_path};
use model::view::{EndpointView, NetworkView};
use model::{Attachment, Endpoint, ErrorCode, Network};
use restrict::NOT_PODMAN;

use crate::addresses::repeated;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::endpoints::attach::{Workload, pipeline};
use crate::endpoints::{detach, reloads};
use crate::managers::set::Managers;
use crate::registry::index::Key;
use crate::views::objects;
use crate::{Error, ObjectKind};

/// The maximum length of a namespace's path, in bytes.
const MAX_PATH_BYTES: usize = 256;

/// The operations of one user without privileges.
pub struct Rootless<'a> {
    cx: &'a Context,
    managers: &'a Managers,
    account: &'a Account,
}

impl<'a> Rootless<'a> {
    pub(crate) fn new(cx: &'a Context, managers: &'a Managers, account: &'a Account) -> Self {
        Self { cx, managers, account }
    }

    /// Returns a network without its endpoints.
    ///
    /// # Errors
    /// Fails if the user has no grant for the network, or if it is missing or unsafe for rootless containers.
    pub fn network(&self, name: &str) -> Result<NetworkView, Error> {
        let (network, _) = self.authorize(name)?;
        let view = objects::get_network(self.cx, self.managers, network.id.as_str())?;
        Ok(NetworkView { endpoints: Vec::new(), kept_addresses: Vec::new(), remembered_addresses: Vec::new(), ..view })
    }

    /// Attaches one of the user's namespaces, and replaces an endpoint that an interrupted request left behind.
    ///
    /// # Errors
    /// Fails like [`Self::network`] and [`Engine::connect`](crate::Engine::connect), if the user's quota is used up, or
    /// if the request has a setting that only root may choose.
    pub fn connect(&self, name: &str, request: &ConnectRequest) -> Result<EndpointView, Error> {
        let Self { cx, managers, account } = *self;
        let (network, quota) = self.authorize(name)?;
        let spec = restrict::restricted_spec(account, &network, request)?;
        let attachment = self.locate(&request.target)?;
        let mut workload = Workload::direct(cx, &spec, attachment)?;
        repeated::recognize(cx, network.id.as_str(), &mut workload.request)?;
        restrict::check_addresses(&network, &workload.request)?;

        let _guard = cx.locks.take([Lock::Quota(network.id.clone(), account.uid)]);
        for previous in self.endpoints(&network).iter().filter(|endpoint| endpoint.owner == spec.owner) {
            detach::lock_and_detach(cx, managers, &previous.id)?;
        }

        if self.endpoints(&network).len() >= quota {
            detach::detach_stale(cx, managers, self.endpoints(&network))?;
        }
        if self.endpoints(&network).len() >= quota {
            let message = format!(
                "user {} has reached the limit of {quota} containers on network {name}; hint: stop one, or ask an \
                 administrator to raise max_endpoints",
                account.namespace()
            );
            return Err(Error::Invalid(ErrorCode::LimitExceeded, message));
        }

        let endpoint = pipeline::attach(cx, managers, network.id.as_str(), &workload)?;
        cx.restarts.record(&endpoint, &request.endpoint, Instant::now());
        Ok(endpoint)
    }

    /// Detaches one of the user's containers, even if the grant has ended.
    ///
    /// # Errors
    /// Fails if the user has no such endpoint, or if it cannot be removed.
    pub fn disconnect(&self, name: &str, request: &DisconnectRequest) -> Result<EndpointView, Error> {
        let network = self.cx.registry.lock().network(name)?.clone();
        let Target::Owner(owner) = &request.target else { return Err(Error::Forbidden(NOT_PODMAN.into())) };
        let owner = restrict::owner_for(self.account, owner)?;
        if request.reload_pid.is_none() {
            reloads::end(self.cx, &owner);
        }

        let Some(endpoint) = self.endpoints(&network).into_iter().find(|it| it.owner.as_ref() == Some(&owner)) else {
            return Err(Error::NotFound { object: ObjectKind::Endpoint, name: format!("on network {name}"), hint: "" });
        };
        if let Some(pid) = request.reload_pid {
            reloads::begin(self.cx, &endpoint, pid);
        }

        let view = objects::endpoint_view(self.cx, self.managers, &endpoint.id)?;
        detach::lock_and_detach(self.cx, self.managers, &endpoint.id)?;
        Ok(view)
    }

    /// Returns the network and the user's quota on it.
    fn authorize(&self, name: &str) -> Result<(Network, usize), Error> {
        let quota = self.account.quota(&self.cx.config.rootless, name).ok_or_else(|| {
            Error::Forbidden(format!(
                "permission denied: network {name:?} is not granted to user {}; hint: ask an administrator to add \
                 it to the rootless setting in trunkline.toml",
                self.account.namespace()
            ))
        })?;

        let network = self.cx.registry.lock().network(name)?.clone();
        restrict::check_network(&network)?;
        Ok((network, quota))
    }

    /// Identifies the namespace at a user's path. All failures look alike, so that they reveal nothing about files.
    fn locate(&self, target: &Target) -> Result<Attachment, Error> {
        let Target::Path(path) = target else { return Err(namespace_denied()) };

        // Root gets to see the path in suggested shell commands.
        let bytes = path.as_os_str().as_encoded_bytes();
        let is_plain = bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b"/_.-".contains(byte));
        if !is_plain || bytes.len() > MAX_PATH_BYTES || split_user_path(path).is_none() {
            return Err(namespace_denied());
        }

        let namespace = self.cx.kernel.namespace(path).map_err(|_| namespace_denied())?;
        if namespace.user != Some(self.account.uid) {
            return Err(namespace_denied());
        }
        Ok(Attachment { path: path.clone(), namespace, process: None, sandbox: None })
    }

    fn endpoints(&self, network: &Network) -> Vec<Endpoint> {
        let registry = self.cx.registry.lock();
        registry.endpoints.with(Key::User(self.account.uid)).filter(|it| it.network == network.id).cloned().collect()
    }
}

fn namespace_denied() -> Error {
    let hint = kernel::too_old("rootless Podman", (5, 12)).unwrap_or_default();
    Error::Forbidden(format!("permission denied: the network namespace is missing or is not yours{hint}"))
}
