//! Handlers for the CNI commands. Each makes a single engine call.

use engine::{Engine, Kind};
use model::request::{CheckRequest, CollectRequest, ConnectRequest, Target};
use model::view::Finding;
use model::{ErrorCode, FindingCode, NetworkSpec, Runtime, Subject};

use crate::config::Config;
use crate::{Environment, Error, Verb, Version, address, comparison, definition, request, resolv, result};

/// Executes a request and returns the text for the plugin to print.
///
/// # Errors
/// Fails if the request is invalid or the engine call fails. Partial changes are rolled back.
pub(crate) fn run(engine: &Engine, request: &Environment, config: &Config) -> Result<String, Error> {
    match request.verb {
        Verb::Add => return add(engine, request, config, config.version()?),
        Verb::Del => del(engine, request, config)?,
        Verb::Check => check(engine, request, config, config.version()?)?,
        Verb::Status => status(engine, request, config, config.version()?)?,
        Verb::Gc => gc(engine, config, config.version()?)?,
    }
    Ok(String::new())
}

/// Handles ADD, first creating the network if the configuration defines one that does not exist.
fn add(engine: &Engine, request: &Environment, config: &Config, version: Version) -> Result<String, Error> {
    let requested = address::requested(request, config)?;
    if config.is_delegated() && requested.is_empty() {
        return Err(Error::Environment("the IPAM plugin was not called; hint: upgrade trunkline-cni".into()));
    }

    let define = definition::definition(config, &requested)?;
    let endpoint = request::endpoint_spec(request, config, &requested, define.is_some())?;
    let earlier = config.parse_prev_result()?;
    let resolv_conf = match config.ipam.as_ref().and_then(|ipam| ipam.resolv_conf.as_deref()) {
        Some(path) if !path.as_os_str().is_empty() => Some(resolv::file(path)?),
        _ => None,
    };
    let dns = resolv::dns(config, resolv_conf.as_deref());

    let netns = request.netns.clone().unwrap_or_default();
    let sandbox = netns.to_string_lossy().into_owned();
    let connect = ConnectRequest { target: Target::Path(netns), endpoint, define };
    let created = engine.connect(config.network_name()?, &connect)?;

    let dns = resolv::complete(dns, &created.resolver);
    result::text(version, &result::output(version, earlier, &created, &request.ifname, &sandbox, dns))
}

/// Rejects an ADD before its IPAM plugin is called if the attachment already exists. Rolling back such an ADD would
/// release an address that is still in use.
pub(crate) fn admit(engine: &Engine, request: &Environment, config: &Config) -> Result<(), Error> {
    config.version()?;
    let target = Some(Target::Owner(request::owner(&request.container, &request.ifname)));
    let network = config.network_name()?;
    let Ok(found) = engine.check_network(network, &CheckRequest { target, define: None }) else {
        return Ok(());
    };

    // The ADD replaces an endpoint whose interface is gone.
    let is_gone = found
        .findings
        .iter()
        .any(|finding| matches!(finding.code, FindingCode::InspectionFailed | FindingCode::InterfaceMissing));
    if is_gone {
        return Ok(());
    }
    Err(Error::Refused(format!("container {} already has interface {}", request.container, request.ifname)))
}

/// Handles DEL. Succeeds if the endpoint or network does not exist.
fn del(engine: &Engine, request: &Environment, config: &Config) -> Result<(), Error> {
    let target = Target::Owner(request::owner(&request.container, &request.ifname));
    let network = config.network_name()?;
    match engine.disconnect(network, &target) {
        Err(error) if error.kind() != Kind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Handles CHECK by comparing the stored endpoint and `prevResult` with the kernel's state.
fn check(engine: &Engine, request: &Environment, config: &Config, version: Version) -> Result<(), Error> {
    version.at_least(Version::V040, "CHECK")?;
    let prev_result = config.parse_prev_result()?.ok_or_else(|| Error::Config("CHECK requires prevResult".into()))?;

    let target = Some(Target::Owner(request::owner(&request.container, &request.ifname)));
    let requested = CheckRequest { target, define: None };
    let network = config.network_name()?;
    let found = engine.check_network(network, &requested).map_err(|error| match error.kind() {
        Kind::NotFound => Error::engine(Error::UNKNOWN_CONTAINER, error),
        _ => error.into(),
    })?;

    let sandbox = request.netns.clone().unwrap_or_default().to_string_lossy().into_owned();
    let endpoint = found.endpoint.ok_or_else(|| Error::Unknown(request.container.clone()))?;
    let problems = comparison::differences(&prev_result, &request.ifname, &sandbox, &endpoint, &found.findings);
    if problems.is_empty() { Ok(()) } else { Err(Error::Drift(comparison::combine(&problems))) }
}

/// Handles STATUS by checking the network's dependencies, such as its parent interface and address pool.
fn status(engine: &Engine, request: &Environment, config: &Config, version: Version) -> Result<(), Error> {
    version.at_least(Version::V110, "STATUS")?;
    let deferred = definition::has_runtime_only_subnets(config);
    let mut define: Option<NetworkSpec> = if deferred {
        None
    } else {
        let requested = address::requested(request, config)?;
        definition::definition(config, &requested)?
    };
    if let Some(define) = &mut define {
        define.labels.insert(Runtime::Cni.network_label(), define.name.clone());
    }

    let network = config.network_name()?;
    let found = match engine.check_network(network, &CheckRequest { target: None, define }) {
        // The first ADD will create the network from its static address.
        Err(error) if deferred && error.kind() == Kind::NotFound => return Ok(()),
        Err(error)
            if matches!(error.kind(), Kind::NotFound | Kind::Unavailable)
                || error.code() == ErrorCode::ParentRequired =>
        {
            return Err(Error::engine(Error::NOT_AVAILABLE, error));
        }
        found => found?,
    };
    if found.findings.is_empty() {
        return Ok(());
    }

    let problems = comparison::combine(&found.findings.iter().map(Finding::message).collect::<Vec<_>>());
    // Parent and overlay failures also affect existing containers.
    if found.findings.iter().any(|finding| matches!(finding.object, Subject::Parent | Subject::Overlay)) {
        Err(Error::Limited(problems))
    } else {
        Err(Error::Unavailable(problems))
    }
}

/// Handles GC by removing the attachments that the container runtime does not list. One failure does not stop the other
/// removals.
fn gc(engine: &Engine, config: &Config, version: Version) -> Result<(), Error> {
    version.at_least(Version::V110, "GC")?;
    let keep = config.attached()?.iter().map(|a| request::owner(&a.container, &a.ifname)).collect();
    let requested = CollectRequest { runtime: Runtime::Cni, keep };

    let network = config.network_name()?;
    match engine.collect_endpoints(network, &requested) {
        Ok(collected) if collected.failed.is_empty() => Ok(()),
        Ok(collected) => {
            let problems: Vec<_> = collected.failed.iter().map(|f| format!("{}: {}", f.name, f.message())).collect();
            Err(Error::Refused(comparison::combine(&problems)))
        }
        Err(error) if error.kind() == Kind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    }
}
