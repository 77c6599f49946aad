//! Asks this host's runtimes for containers, and finds their network namespaces.

use std::io;
use std::path::Path;

use explain::observation::Space;
use explain::runtime::{Container, Selector, Silence};
use kernel::Namespace;
use model::Runtime;

use super::namespaces::Namespaces;
use crate::app::App;
use crate::runtimes::docker::describe::{self, Described};
use crate::system::process;

/// Returns the containers that `selector` matches. Fails if there are none, but a runtime could not be asked.
pub(super) fn containers(app: &App, selector: &Selector) -> Result<Vec<Container>, Silence> {
    let known = Namespaces::of(&app.engine, &[]);
    let mut containers = Vec::new();
    for (mut container, path) in find(app, selector)? {
        if let Some(path) = path
            && let Err(error) = locate(&mut container, &path, &known)
        {
            tracing::debug!(container = container.name, %error, "failed to inspect a container's network namespace");
            continue;
        }
        containers.push(container);
    }
    Ok(containers)
}

/// Opens the namespace of the running container with this name.
pub(super) fn open(app: &App, runtime: Runtime, name: &str) -> io::Result<Namespace> {
    let found = find(app, &Selector::Id(runtime, name.to_owned()));
    let path = found.map_err(|silence| io::Error::other(silence.problem()))?.pop().and_then(|(_, path)| path);
    let path = path.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the container is not running"))?;
    Namespace::open(&path, None)
}

fn find(app: &App, selector: &Selector) -> Result<Vec<Described>, Silence> {
    let Some(managed) = &app.managed else { return Ok(Vec::new()) };
    let config = &managed.config;

    let mut found = Vec::new();
    let mut silences = Vec::new();
    for (runtime, socket) in [(Runtime::Docker, &config.docker_socket), (Runtime::Podman, &config.podman_socket)] {
        let Some(socket) = socket else { continue };
        if matches!(selector, Selector::Id(owner, _) if *owner != runtime) {
            continue;
        }
        match ask(runtime, socket, selector) {
            Ok(containers) => found.extend(containers),
            Err(silence) => silences.push(silence),
        }
    }

    match silences.into_iter().min_by_key(|silence| matches!(silence, Silence::SocketOff(_))) {
        Some(silence) if found.is_empty() => Err(silence),
        _ => Ok(found),
    }
}

/// Asks one runtime. One that is not installed has no containers.
fn ask(runtime: Runtime, socket: &Path, selector: &Selector) -> Result<Vec<Described>, Silence> {
    if !socket.exists() {
        // Podman has no daemon, so its containers run without its socket.
        let may_have_containers = runtime == Runtime::Podman && process::is_on_path("podman");
        return if may_have_containers { Err(Silence::SocketOff(runtime)) } else { Ok(Vec::new()) };
    }

    match describe::find(runtime, socket, selector) {
        Ok(containers) => Ok(containers),
        Err(error) if describe::is_timeout(&error) => Err(Silence::Slow(runtime)),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Err(Silence::SocketOff(runtime)),
        Err(error) => {
            tracing::debug!(%runtime, %error, "failed to get containers from their runtime");
            Ok(Vec::new())
        }
    }
}

/// Sets the `space` and `addresses` of a container whose namespace is at `path`. The namespace itself decides, because
/// a container can share that of its host or of another container.
fn locate(container: &mut Container, path: &Path, known: &Namespaces) -> io::Result<()> {
    let namespace = Namespace::open(path, None)?;
    if namespace.inode() == Namespace::current().map_err(io::Error::other)?.inode() {
        container.space = Some(Space::Host);
        return Ok(());
    }

    let unmanaged = Space::Unmanaged(container.runtime, container.name.clone());
    container.space = Some(known.container_with(namespace.inode()).unwrap_or(unmanaged));
    for (_, address) in namespace.run(kernel::inspect::addresses)? {
        if !plan::is_link_local(&address) && !address.addr().is_loopback() {
            container.addresses.push(address.addr());
        }
    }
    Ok(())
}
