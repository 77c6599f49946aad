//! Runs the guide to Podman, on a host that has the packages that apt recommends with it.

use std::collections::BTreeSet;

use testkit::{Lan, until_eq};

use super::lan::Node;
use super::runner::run_page;
use crate::fixtures::recipes;

/// The images of the guide, each with the port on which its stand-in serves the image's name.
const IMAGES: [(&str, u16); 4] =
    [("library/nginx", 80), ("jellyfin/jellyfin", 8096), ("library/wordpress", 80), ("library/mariadb", 3306)];

/// The packages of the container runtimes.
const RUNTIME_PACKAGES: &str =
    "podman netavark golang-github-containers-common crun docker.io docker-cli containerd runc";

/// The packages that those recommend, but that the test hosts do without.
const OMITTED_PACKAGES: [&str; 11] = [
    // These build, download and store images.
    "buildah",
    "ca-certificates",
    "containers-storage",
    "docker-buildx",
    "git",
    "xz-utils",
    // These take checkpoints, which a host that shares its kernel cannot do.
    "criu",
    "libcriu2",
    // This would load profiles into the shared kernel.
    "apparmor",
    // This restarts services after upgrades.
    "needrestart",
    // This is an alternative to catatonit.
    "dumb-init",
];

/// Asserts that `host` has what a user gets from `apt install podman docker.io`, as far as it affects networking.
fn assert_has_recommended_packages(host: &Node<'_>) {
    let recommended = host.ok(&format!("dpkg-query --show --showformat '${{Recommends}},' {RUNTIME_PACKAGES}"));
    let installed = host.ok("dpkg-query --show --showformat '${Package} '");
    let installed: BTreeSet<&str> = installed.split(' ').collect();
    for entry in recommended.split([',', '|']) {
        // An entry can end with a version, as in "buildah (>= 1.31)".
        let Some(package) = entry.split_whitespace().next() else { continue };
        assert!(installed.contains(package) || OMITTED_PACKAGES.contains(&package), "the test hosts lack {package}");
    }
}

fn assert_serves(client: &Node<'_>, url: &str, image: &str) {
    until_eq(url, &image, || client.shell(&format!("curl --max-time 5 {url}")).stdout.trim().to_owned());
}

/// Asserts that the name `db` leads the container `application` to its own database.
fn assert_finds_database(host: &Node<'_>, application: &str, database: &str) {
    let template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    let address = host.ok(&format!("podman inspect -f '{template}' {database}"));
    let found = host.ok(&format!("podman exec {application} getent hosts db"));
    assert_eq!(found.split_whitespace().next(), Some(address.as_str()));
}

#[test]
fn podman_page_works() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    let laptop = Node::with_mdns(&lan.laptop);
    assert_has_recommended_packages(&host);
    for (image, port) in IMAGES {
        let name = format!("docker.io/{image}");
        host.machine.import_image_into("podman", &name, &["/usr/bin/getent"], &recipes::serve(port, image)).unwrap();
    }
    // The page tells its reader to install this package.
    host.ok("for package in /var/cache/lab/podman-compose/*.deb; do dpkg -x $package /; done");
    run_page("docs/guides/podman.md", &[&host, &laptop]);

    for url in ["jellyfin.local", "movies.local"] {
        assert_serves(&laptop, url, "jellyfin/jellyfin");
    }
    assert_serves(&laptop, "gallery.local", "library/nginx");
    for url in ["blog.local", "wiki.local", "192.168.1.211", "shop.local"] {
        assert_serves(&laptop, url, "library/wordpress");
    }
    for (application, database) in [("blog", "db"), ("wiki-wiki-1", "wiki-db-1"), ("shop", "shop-db")] {
        assert_finds_database(&host, application, database);
    }
    host.ok("podman run --rm --network office --entrypoint /bin/true nginx");
}
