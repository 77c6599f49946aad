//! Tests that a test host inherits nothing from the machine, and that its servers say why they exit.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use testkit::{DhcpServer, Host, Sandbox};

const RANGE: &str = "192.168.1.100,192.168.1.110,1h";

/// Files of a machine that has its own Docker, Podman, Avahi, dnsmasq and Trunkline.
const FOREIGN_FILES: [&str; 11] = [
    "/dev/shm/libpod_lock",
    "/etc/avahi/hosts",
    "/etc/containers/networks/lan.json",
    "/etc/dnsmasq.conf",
    "/etc/docker/daemon.json",
    "/etc/trunkline/trunkline.toml",
    "/opt/containerd/bin/runc",
    "/root/.curlrc",
    "/run/docker.sock",
    "/usr/local/libexec/netavark/trunkline-macvlan",
    "/var/lib/containers/storage/db.sql",
];

#[test]
fn host_neither_sees_nor_changes_the_files_of_the_machine() {
    let on_machine = || {
        testkit::unshare_mounts().unwrap();
        for file in FOREIGN_FILES.map(Path::new) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::File::create_new(file).unwrap();
        }
        fs::remove_file("/etc/resolv.conf").unwrap();
        symlink("../run/systemd/resolve/stub-resolv.conf", "/etc/resolv.conf").unwrap();

        let host = Host::new("router").unwrap();
        assert_eq!(host.output("ls", FOREIGN_FILES).unwrap().stdout, "");
        DhcpServer::dnsmasq_with_defaults(&host, RANGE).unwrap();
        host.configure("resolv.conf", "nameserver 192.0.2.1").unwrap();
        assert!(Path::new("/etc/resolv.conf").is_symlink());
    };
    Sandbox::new().unwrap().enter(on_machine).unwrap();
}

#[test]
fn host_has_its_own_name_environment_and_sysctls() {
    let host = Host::new("nas").unwrap();
    let shell = |line| host.run("sh", ["-c", line]).unwrap().stdout;
    assert_eq!(shell("hostname; hostname -i; umask"), "nas\n127.0.1.1\n0022\n");
    assert_eq!(shell("env -u RUST_BACKTRACE | cut -d = -f 1 | sort | xargs"), "HOME LANG PATH PWD TERM\n");
    let script = "cd /proc/sys/net/ipv4/conf; cat ../ip_forward all/rp_filter default/rp_filter lo/rp_filter | xargs";
    assert_eq!(shell(script), "0 2 2 2\n");
}

#[test]
fn server_that_exits_says_why() {
    let host = Host::new("router").unwrap();
    // dnsmasq notices this only after it has opened its port.
    host.run("ln", ["-sf", "/run/missing/resolv.conf", "/etc/resolv.conf"]).unwrap();
    let error = DhcpServer::dnsmasq_with_defaults(&host, RANGE).err().unwrap().to_string();
    assert!(error.contains("resolv-file is missing"), "{error}");
}

/// systemd sets such options, and so does the virtual machine that repeats this test.
#[test]
fn mounting_cgroups_keeps_the_options_of_the_machine() {
    let host = Host::new("host").unwrap();
    let options = || host.run("findmnt", ["--submounts", "--output=FS-OPTIONS", "/sys/fs/cgroup"]).unwrap().stdout;
    let before = options();
    host.run("sh", ["-c", &testkit::cgroup2_mount_command("/run")]).unwrap();
    assert_eq!(options(), before);
}
