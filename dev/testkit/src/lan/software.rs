//! Installs what the documentation's machines have. The LAN has no registry, so all images are made from BusyBox.

use std::path::Path;

use crate::{Error, Machine};

/// A script that changes to a new directory with the files of a BusyBox image.
const CREATE_IMAGE_ROOT: &str =
    "cd $(mktemp -d) && chmod 755 . && mkdir bin tmp && cp /bin/busybox bin && bin/busybox --install bin";

/// A Compose project with one service, which the README's server runs before Trunkline is installed.
struct SampleProject {
    name: &'static str,
    service: &'static str,
    image: &'static str,
    port: u16,
    /// A script that writes the service's pages into the current directory.
    pages: &'static str,
}

const SAMPLE_PROJECTS: [SampleProject; 2] = [
    SampleProject {
        name: "media",
        service: "jellyfin",
        image: "jellyfin/jellyfin",
        port: 8096,
        pages: "echo Jellyfin > index.html; echo Healthy > health",
    },
    SampleProject {
        name: "paperless",
        service: "webserver",
        image: "paperless",
        port: 8000,
        pages: "echo Paperless > index.html",
    },
];

impl Machine<'_> {
    /// Where [`Self::install_current_compose`] puts Compose. Docker and Podman prefer it to Debian's.
    pub const CURRENT_COMPOSE: &'static str = "/usr/local/lib/docker/cli-plugins/docker-compose";

    /// Installs the current release of Compose, which `cargo xtask` has downloaded. That exists only for x86-64, so
    /// other machines keep Debian's.
    pub fn install_current_compose(&self) -> Result<(), Error> {
        if !cfg!(target_arch = "x86_64") {
            return Ok(());
        }
        self.ok(&format!("mkdir -p $(dirname {})", Self::CURRENT_COMPOSE))?;
        self.put(&crate::cached("compose/docker-compose"), Self::CURRENT_COMPOSE)
    }

    /// Installs a Debian package from this machine's file system.
    pub fn install_package(&self, package: &Path) -> Result<(), Error> {
        self.put(package, "/root/trunkline.deb")?;
        self.ok("dpkg -i /root/trunkline.deb && rm /root/trunkline.deb").map(drop)
    }

    /// Starts Docker, and imports the image `busybox`.
    pub fn start_docker(&self) -> Result<(), Error> {
        self.ok("systemctl start docker")?;
        self.import_busybox("docker")
    }

    /// Imports a local BusyBox image as `busybox` into `runtime`, which is `docker` or `podman`.
    pub fn import_busybox(&self, runtime: &str) -> Result<(), Error> {
        let settings = r#"--change 'ENV PATH=/bin' --change 'CMD ["sh"]'"#;
        self.ok(&format!("{CREATE_IMAGE_ROOT} && tar -c . | {runtime} import {settings} - docker.io/library/busybox"))
            .map(drop)
    }

    /// Creates the Docker image `name`, which runs `script` whatever its command is.
    ///
    /// It has BusyBox, and the machine's `programs` with their libraries. `script` must not contain single quotes.
    pub fn import_image(&self, name: &str, programs: &[&str], script: &str) -> Result<(), Error> {
        self.import_image_into("docker", name, programs, script)
    }

    /// Works like [`Self::import_image`] for `runtime`, which is `docker` or `podman`.
    pub fn import_image_into(&self, runtime: &str, name: &str, programs: &[&str], script: &str) -> Result<(), Error> {
        let mut steps = vec![CREATE_IMAGE_ROOT.to_owned()];
        for program in programs {
            let libraries = format!("$(ldd {program} | grep -o '/[^ ]*')");
            steps.push(format!("cp --parents -L /etc/passwd /etc/group {program} {libraries} ."));
        }
        steps.push(format!("echo 'trap exit TERM; {script} & wait' > start"));
        steps.push(format!(r#"tar -c . | {runtime} import --change 'ENTRYPOINT ["/bin/sh", "/start"]' - {name}"#));
        self.ok(&steps.join(" && ")).map(drop)
    }

    /// Starts the README's Jellyfin and Paperless under Docker, from Compose files in /srv/media and /srv/paperless.
    pub fn start_sample_projects(&self) -> Result<(), Error> {
        for SampleProject { name, service, image, port, pages } in SAMPLE_PROJECTS {
            self.import_image(image, &[], &format!("cd /tmp; {pages}; httpd -f -p {port}"))?;
            let settings = format!("    image: {image}\n    ports: [\"{port}:{port}\"]\n    restart: unless-stopped");
            let file = format!("services:\n  {service}:\n{settings}");
            self.ok(&format!("mkdir /srv/{name} && echo '{file}' > /srv/{name}/compose.yaml"))?;
            self.ok(&format!("cd /srv/{name} && docker compose up -d"))?;
        }
        Ok(())
    }

    /// Starts systemd-resolved as a multicast DNS client at 127.0.0.53, now and at each boot.
    pub fn start_resolved(&self) -> Result<(), Error> {
        let script = r"mkdir -p /etc/systemd/resolved.conf.d
            printf '[Resolve]\nMulticastDNS=yes\nLLMNR=no\n' > /etc/systemd/resolved.conf.d/mdns.conf
            systemctl enable --now systemd-resolved";
        self.ok(script).map(drop)
    }

    /// Lets all programs resolve `.local` names, as on a desktop. `cargo xtask` must have downloaded libnss-resolve.
    pub fn enable_mdns(&self) -> Result<(), Error> {
        self.start_resolved()?;
        self.ok("dpkg -x /var/cache/lab/libnss-resolve/libnss-resolve_*.deb /")?;
        self.ok("sed -i 's/^hosts:.*/hosts: files resolve/' /etc/nsswitch.conf").map(drop)
    }
}
