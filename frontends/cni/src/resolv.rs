//! Selects the DNS settings for a CNI result.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::Path;

use model::{ResolvConf, Resolver};
use rustix::fs::{FileType, Mode, OFlags, fstat, open};

use crate::Error;
use crate::config::Config;
use crate::result::Dns;

/// Maximum number of bytes read from a resolv.conf file.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Returns the first non-empty DNS settings among `runtimeConfig.dns`, `dns`, `ipam.dns` and the `resolv_conf` text.
pub fn dns(config: &Config, resolv_conf: Option<&[u8]>) -> Dns {
    let runtime = config.runtime_config.as_ref().and_then(|r| r.dns.clone()).map(|dns| Dns {
        nameservers: dns.servers.unwrap_or_default(),
        search: dns.searches.unwrap_or_default(),
        options: dns.options.unwrap_or_default(),
        domain: None,
    });
    let configured = config.ipam.as_ref().and_then(|ipam| ipam.dns.clone());

    let given = [runtime, config.dns.clone(), configured].into_iter().flatten().find(|dns| *dns != Dns::default());
    given.or_else(|| resolv_conf.map(|text| ResolvConf::parse(text).into())).unwrap_or_default()
}

/// Reads the file named by `ipam.resolvConf`. The read is nonblocking, because some kernel files would block the daemon
/// indefinitely.
///
/// # Errors
/// Returns [`Error::Io`] unless `path` is the absolute path of a readable regular file.
pub(crate) fn file(path: &Path) -> Result<Vec<u8>, Error> {
    read_regular_file(path)
        .map_err(|error| Error::Io { what: format!("read {}", path.display()), reason: error.to_string() })
}

fn read_regular_file(path: &Path) -> io::Result<Vec<u8>> {
    if !path.is_absolute() {
        return Err(io::Error::other("not an absolute path"));
    }

    // Check the file type through O_PATH first. Merely opening a device can have side effects, such as arming a
    // watchdog.
    let path_fd = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    if FileType::from_raw_mode(fstat(&path_fd)?.st_mode) != FileType::RegularFile {
        return Err(io::Error::other("not a regular file"));
    }

    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = File::from(open(format!("/proc/self/fd/{}", path_fd.as_raw_fd()), flags, Mode::empty())?);
    let mut text = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

/// Fills in the DNS settings that the configuration leaves open, from those of the endpoint's network.
pub(crate) fn complete(configured: Dns, resolver: &Resolver) -> Dns {
    if !configured.nameservers.is_empty() || resolver.is_empty() {
        return configured;
    }

    let mut host = ResolvConf::of_host(std::fs::read);
    let mut resolver = resolver.clone();
    if !configured.search.is_empty() {
        resolver.search.retain(|domain| domain == Resolver::SEARCH_DOMAIN);
        host.search = configured.search;
    }

    let completed = Dns::from(resolver.over(&host));
    let options = if configured.options.is_empty() { completed.options } else { configured.options };
    Dns { options, domain: configured.domain, ..completed }
}

impl From<ResolvConf> for Dns {
    fn from(ResolvConf { servers, domain, search, options }: ResolvConf) -> Self {
        Self { nameservers: servers, domain, search, options }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_are_read() {
        for path in ["/dev/zero", "/proc/self", "/nowhere"] {
            assert_eq!(file(Path::new(path)).unwrap_err().code(), 5, "{path}");
        }
        assert!(file(Path::new("/proc/self/status")).unwrap().starts_with(b"Name:"));
    }

    /// Uses a pseudo-terminal as the device, because its master can detect that the slave was opened (pty(7)).
    #[test]
    fn device_is_rejected_without_being_opened() {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
        let device = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&device).unwrap();
        unlockpt(&device).unwrap();
        let name = ptsname(&device, Vec::new()).unwrap().into_string().unwrap();
        file(Path::new(&name)).unwrap_err();
        // The master reports POLLHUP only after the slave has been opened and closed.
        let mut end = [PollFd::new(&device, PollFlags::IN)];
        poll(&mut end, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).unwrap();
        assert!(!end[0].revents().contains(PollFlags::HUP), "{name} was opened");
    }

    #[test]
    fn runtime_dns_overrides_config_and_file() {
        let file = b"# \xe9\nnameserver 10.0.0.53\nsearch a b\nsearch c\noptions ndots:2 rotate\ndomain d\n";
        let config = |keys: &str| Config::read(format!(r#"{{"name": "n"{keys}}}"#).as_bytes()).unwrap();
        let read = dns(&config(""), Some(file));
        assert_eq!((read.nameservers, read.domain), (vec!["10.0.0.53".to_owned()], Some("d".to_owned())));
        assert_eq!((read.search, read.options), (vec!["c".into()], vec!["ndots:2".into(), "rotate".to_owned()]));
        let configured = r#", "dns": {"nameservers": ["10.0.0.1"]}"#;
        assert_eq!(dns(&config(configured), Some(file)).nameservers, ["10.0.0.1"]);
        let both = format!(r#"{configured}, "runtimeConfig": {{"dns": {{"servers": ["10.0.0.2"]}}}}"#);
        assert_eq!(dns(&config(&both), None).nameservers, ["10.0.0.2"]);
    }
}
