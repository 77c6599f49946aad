//! Asks this host's runtimes for containers, and finds their network namespaces.

use std::io;
use std::path::Path;

use explain::observation::Space;
use explain::runtime::{Container, Selector};
use kernel::Namespace;
use model::Runtime;

use super::namespaces::Namespaces;
use crate::app::App;
use crate::runtimes::docker::describe;
use crate::runtimes::docker::describe::Described;

/// Returns the containers that `selector` matches. Fails if there are none, but a runtime did not respond.
pub(super) fn containers(app: &App, selector: &Selector) -> io::Result<Vec<Container>> {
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
    let path = find(app, &Selector::Id(runtime, name.to_owned()))?.pop().and_then(|(_, path)| path);
    let path = path.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the container is not running"))?;
    Namespace::open(&path, None)
}

fn find(app: &App, selector: &Selector) -> io::Result<Vec<Described>> {
    let Some(managed) = &app.managed else { return Ok(Vec::new()) };
    let docker = managed
        .config
        .docker_socket
        .as_deref()
        .filter(|socket| !app.engine.bound_containers().is_empty() || crate::runtimes::docker::is_running(socket));

    let mut found = Vec::new();
    let mut silent = None;
    for (runtime, socket) in [(Runtime::Docker, docker), (Runtime::Podman, managed.config.podman_socket.as_deref())] {
        let Some(socket) = socket else { continue };
        match describe::find(runtime, socket, selector) {
            Ok(containers) => found.extend(containers),
            Err(error) if describe::is_timeout(&error) => silent = Some(runtime),
            Err(error) => tracing::debug!(%runtime, %error, "failed to get containers from their runtime"),
        }
    }

    match silent {
        Some(runtime) if found.is_empty() => Err(io::Error::other(format!("{runtime} does not respond"))),
        _ => Ok(found),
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
