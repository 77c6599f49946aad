//! How Trunkline is installed on a host, so that hints name commands that work there.

use std::path::Path;

/// What runs Trunkline's services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Installation {
    /// systemd units, from a package or the tarball.
    Systemd,
    /// OpenRC services, from the tarball.
    OpenRc,
    /// The Docker managed plugin.
    Plugin,
    /// Something else, such as a shell or Kubernetes.
    Manual,
}

/// A file that identifies each package manager, and its command.
const PACKAGE_MANAGERS: [(&str, &str); 6] = [
    ("/run/ostree-booted", "rpm-ostree install"),
    ("/usr/bin/apt-get", "apt install"),
    ("/usr/bin/dnf", "dnf install"),
    ("/usr/bin/zypper", "zypper install"),
    ("/usr/bin/pacman", "pacman -S"),
    ("/sbin/apk", "apk add"),
];

impl Installation {
    /// The directories that can hold Trunkline's systemd units.
    pub const UNIT_DIRECTORIES: [&str; 3] =
        ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system"];
    /// The directory in which the Docker plugin provides the CLI.
    pub const PLUGIN_FILES: &str = "/run/trunkline/plugin";
    /// The log of the Docker plugin. The daemon limits the size of the files in this directory.
    pub const PLUGIN_LOG: &str = "/run/trunkline/log/plugin.log";

    /// Identifies the installation by its files. Pass `Path::exists`.
    pub fn detect(exists: impl Fn(&Path) -> bool) -> Self {
        let has = |path: &str| exists(Path::new(path));
        if has("/run/systemd/system")
            && Self::UNIT_DIRECTORIES.iter().any(|directory| has(&format!("{directory}/trunkline.service")))
        {
            Self::Systemd
        } else if has("/run/openrc") && has("/etc/init.d/trunkline") {
            Self::OpenRc
        } else if has(Self::PLUGIN_FILES) {
            Self::Plugin
        } else {
            Self::Manual
        }
    }

    /// Returns the command that starts or restarts `service`, which is `trunkline` or `trunkline-dns`.
    pub fn restart_command(self, service: &str) -> String {
        match self {
            Self::Systemd => format!("systemctl restart {service}"),
            Self::OpenRc => format!("rc-service {service} restart"),
            Self::Plugin => "docker plugin disable trunkline-daemon; docker plugin enable trunkline-daemon".to_owned(),
            Self::Manual => format!("trunkline {}", service.strip_prefix("trunkline-").unwrap_or("daemon")),
        }
    }

    /// Returns the command that prints the end of the services' logs, if their location is known.
    pub fn log_command(self) -> Option<[&'static str; 4]> {
        match self {
            Self::Systemd => Some(["journalctl", "-n", "300", "--unit=trunkline*"]),
            Self::OpenRc => Some(["tail", "-n", "300", "/var/log/trunkline.log"]),
            Self::Plugin => Some(["tail", "-n", "300", Self::PLUGIN_LOG]),
            Self::Manual => None,
        }
    }

    /// Returns a hint for installing `package`, given by its name in Debian. Pass `Path::exists`.
    pub fn package_hint(package: &str, exists: impl Fn(&Path) -> bool) -> String {
        let generic_name = package.trim_end_matches("-server");
        match PACKAGE_MANAGERS.into_iter().find(|(file, _)| exists(Path::new(file))) {
            Some((_, command @ "apt install")) => format!("install it with `{command} {package}`"),
            Some((_, command)) => format!("install it with `{command} {generic_name}`"),
            None if Self::is_inside_plugin(exists) => "the Docker plugin does not include it".into(),
            None => format!("install {generic_name}"),
        }
    }

    /// Works like [`Self::package_hint`] for a server that Trunkline runs itself. Debian's package would also start it,
    /// without authentication.
    pub fn server_hint(package: &str, exists: impl Fn(&Path) -> bool) -> String {
        let hint = Self::package_hint(package, &exists);
        let unit = package.trim_end_matches("-server");
        // Of the distributions that use dnf, only Fedora has a package. `install` gives the file the SELinux label of
        // its new directory, whereas `mv` would keep one that systemd may not run.
        let has_package = unit == "etcd" && exists(Path::new("/etc/fedora-release"));
        if hint.contains("`dnf ") && !has_package {
            return format!(
                "this distribution has no package of it, so download a release of {unit}, unpack it, and run `install \
                 -m 755 {unit} /usr/local/bin`"
            );
        }
        if !exists(Path::new("/run/systemd/system")) {
            return hint;
        }
        hint.replace("`apt install", &format!("`systemctl mask {unit} && apt install"))
    }

    /// Returns whether this process runs in the Docker plugin, which cannot use the host's programs.
    pub fn is_inside_plugin(exists: impl Fn(&Path) -> bool) -> bool {
        exists(Path::new("/host/run/trunkline/plugin"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(files: &'static [&str]) -> impl Fn(&Path) -> bool {
        move |path| files.iter().any(|file| Path::new(file) == path)
    }

    #[test]
    fn service_manager_counts_only_if_it_runs_and_has_the_service() {
        let detect = |files| Installation::detect(host(files));
        assert_eq!(detect(&["/run/systemd/system", "/etc/systemd/system/trunkline.service"]), Installation::Systemd);
        assert_eq!(detect(&["/run/systemd/system", "/run/trunkline/plugin"]), Installation::Plugin);
        assert_eq!(detect(&["/run/openrc", "/etc/init.d/trunkline"]), Installation::OpenRc);
        assert_eq!(detect(&["/run/openrc", "/usr/lib/systemd/system/trunkline.service"]), Installation::Manual);
    }

    #[test]
    fn package_hint_fits_the_distribution() {
        let hint = |files| Installation::package_hint("etcd-server", host(files));
        assert_eq!(hint(&["/usr/bin/apt-get"]), "install it with `apt install etcd-server`");
        assert_eq!(hint(&["/usr/bin/dnf"]), "install it with `dnf install etcd`");
        assert_eq!(hint(&[]), "install etcd");
    }

    #[test]
    fn server_hint_starts_no_server() {
        let hint = |files| Installation::server_hint("etcd-server", host(files));
        let debian = hint(&["/usr/bin/apt-get", "/run/systemd/system"]);
        assert_eq!(debian, "install it with `systemctl mask etcd && apt install etcd-server`");
        let fedora = hint(&["/usr/bin/dnf", "/etc/fedora-release", "/run/systemd/system"]);
        assert_eq!(fedora, "install it with `dnf install etcd`");
    }

    #[test]
    fn server_hint_names_no_package_on_rhel() {
        let hint = Installation::server_hint("etcd-server", host(&["/usr/bin/dnf", "/run/systemd/system"]));
        assert!(hint.ends_with("`install -m 755 etcd /usr/local/bin`"), "{hint}");
        assert!(!hint.contains("dnf"), "{hint}");
    }
}
