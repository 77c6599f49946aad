//! Tests real resolvers against real upstream servers. All of them come from Debian 13.

use testkit::{Host, Process, until};

use super::{Fixture, TRUNKLINE, WWW, lan, start_as_root};
use crate::fixtures::podman_socket;

const BIND: &str = "192.168.1.53";
const DNSMASQ: &str = "192.168.1.54";

/// A name with 100 addresses, which are too many for UDP.
const BIG: &str = "big.example.test";

/// Unpacks the programs into Podman's root file system, and writes a zone that BIND signs.
const PREPARE: &str = r#"
cd "$0"
for name in bind9 musl-dev python3-aiodns; do
    for package in var/cache/lab/$name/*.deb; do dpkg -x "$package" .; done
done
printf 'nameserver 169.254.53.53\nsearch dns.trunkline\n' >etc/resolv.conf

mkdir bind
{
    printf '$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A 192.168.1.53\nwww A 203.0.113.1\n'
    seq -f 'big A 198.51.100.%g' 100
} >bind/zone
cat >bind/named.conf <<END
options {
    directory "/bind"; pid-file none; listen-on { 192.168.1.53; }; listen-on-v6 { none; };
    recursion no; notify no; dnssec-validation no; require-server-cookie yes; max-records-per-type 0;
};
controls { };
zone "example.test" { type primary; file "zone"; dnssec-policy default; };
END

musl=$(echo usr/lib/*-linux-musl)
echo "$1" | cc -x c - -x none -static -nostdinc -nostdlib -I usr/include/*-linux-musl -o musl-lookup \
    "$musl/crt1.o" "$musl/libc.a" -lgcc
"#;

/// Each client prints one line for each name, with the addresses that it has found.
const MUSL_CLIENT: &str = r#"
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **names) {
    for (int i = 1; i < count; i++) {
        struct addrinfo hints = { .ai_family = AF_INET, .ai_socktype = SOCK_STREAM }, *found = NULL;
        getaddrinfo(names[i], NULL, &hints, &found);
        for (; found; found = found->ai_next)
            printf("%s ", inet_ntoa(((struct sockaddr_in *)found->ai_addr)->sin_addr));
        puts("");
    }
}"#;

const GLIBC_CLIENT: &str = "
import socket, sys
for name in sys.argv[1:]:
    print(*socket.gethostbyname_ex(name)[2])";

/// One resolver serves all lookups, and remembers whether its server has sent a cookie.
const ARES_CLIENT: &str = "
import aiodns, asyncio, pycares, socket, sys
assert [*map(int, pycares.ARES_VERSION.split('.'))] >= [1, 33], 'c-ares is too old for cookies'
async def main():
    resolver = aiodns.DNSResolver()
    for name in sys.argv[1:]:
        print(*(await resolver.gethostbyname(name, socket.AF_INET)).addresses)
asyncio.run(main())";

impl Fixture<'_> {
    /// Builds a command that runs a program of Podman's root file system in the network namespace at `netns`.
    fn debian(&self, netns: &str, words: &[&str]) -> std::process::Command {
        let mut command = self.daemon.host().command("nsenter", [format!("--net={netns}"), "chroot".into()]);
        command.arg(self.podman.root()).args(words);
        command
    }

    fn serve(&self, router: &Host, line: &str) -> Process {
        let command = self.debian(router.path().to_str().unwrap(), &Vec::from_iter(line.split_whitespace()));
        Process::spawn(self.daemon.host(), command).unwrap()
    }

    /// Asserts that every resolver can alternate between the names of containers and public ones.
    fn assert_resolvers_work(&self, container: &str) {
        let netns = format!("/proc/{}/ns/net", self.pid(container));
        // c-ares has a cache, and sends no more cookies if its first response lacks one.
        let names = [WWW, "web", BIG, "web.lan", WWW, "web.lan.internal"];
        for (resolver, client) in [
            ("glibc", &["python3", "-c", GLIBC_CLIENT][..]),
            ("musl", &["/musl-lookup"]),
            ("c-ares", &["python3", "-c", ARES_CLIENT]),
        ] {
            let output = self.debian(&netns, &[client, &names].concat()).output().unwrap();
            let stdout = String::from_utf8_lossy(&output.stdout);
            // musl returns at most 48 addresses, which is still more than fit into its UDP response.
            let is_big = |line: &str| line.matches("198.51.100.").count() >= 48;
            let found = Vec::from_iter(stdout.lines().map(|line| if is_big(line) { "many" } else { line.trim() }));
            let expected = ["203.0.113.1", "192.168.1.20", "many", "192.168.1.20", "203.0.113.1", "192.168.1.20"];
            assert_eq!(found, expected, "{resolver} in {container}: {output:?}");
        }

        let dig = self.run_dig(container, TRUNKLINE, &format!("+dnssec +cookie {}", names.join(" "))).stdout;
        assert_eq!(dig.matches("status: NOERROR").count(), names.len(), "{dig}");
        assert_eq!(dig.matches("192.168.1.20").count(), 3, "{dig}");
        assert_eq!(dig.matches("198.51.100.").count(), 100, "{dig}");
        assert!(dig.matches("RRSIG\tA ").count() >= 3, "{dig}");
        assert!(dig.contains("Truncated, retrying in TCP mode"), "{dig}");
        assert!(!dig.contains("COOKIE"), "{dig}");
    }
}

#[test]
fn glibc_musl_c_ares_and_dig_work_with_bind_and_dnsmasq() {
    let (_switch, host, router, _upstream) = lan();
    let fixture = start_as_root(&host);
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    host.run("sh", ["-ec", PREPARE, fixture.podman.root().to_str().unwrap(), MUSL_CLIENT]).unwrap();
    for server in [BIND, DNSMASQ] {
        router.add_address("eth0", &format!("{server}/24")).unwrap();
    }
    let _bind = fixture.serve(&router, "named -g -n 1 -c /bind/named.conf");
    let flags = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces --cache-size=0";
    let _dnsmasq = fixture.serve(&router, &format!("dnsmasq {flags} --listen-address={DNSMASQ} --server={BIND}"));

    for (name, server) in [("of-bind", BIND), ("of-dnsmasq", DNSMASQ)] {
        let direct = |name| host.output("dig", [&format!("@{server}"), "+dnssec", name]).unwrap().stdout;
        until!(direct(WWW).contains("RRSIG\tA ") && direct(BIG).contains("RRSIG\tA "));
        assert!(direct(WWW).contains("COOKIE"), "{server} must support cookies");

        // One container's queries leave from the host, and the other's from inside it.
        host.configure("resolv.conf", &format!("nameserver {server}")).unwrap();
        fixture.assert_resolvers_work("wiki-db");
        fixture.run(name, &format!("--network lan --dns {server}"));
        fixture.assert_resolvers_work(name);
    }
}
