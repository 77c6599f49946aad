# Packages the files that `cargo xtask release` has staged. It defines tree, packaging, trunkline_version and homepage.

# The binaries are static and already stripped, and can be for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: trunkline
Version: %{trunkline_version}
Release: 1
Summary: LAN and multi-host networking for containers
License: Apache-2.0
%{?homepage:URL: %{homepage}}
AutoReqProv: no
Requires: nftables
Requires(post): systemd
Requires(preun): systemd
Recommends: tcpdump
Suggests: etcd >= 3.4

%description
Trunkline gives containers their own IP addresses on your LAN, with DHCP, DNS
and host access, and connects them across hosts. It provides macvlan, ipvlan,
VLAN and VXLAN overlay networks for Docker, Podman and CNI runtimes.

%install
mkdir -p "%{buildroot}"
cp -a "%{tree}/." "%{buildroot}"

%pre -f %{packaging}/preinst

%post
# A service that fails to start must not fail the transaction.
if [ "$1" = 1 ]; then /usr/lib/trunkline/hooks install; else /usr/lib/trunkline/hooks upgrade; fi || true
[ "$1" != 1 ] || echo "Next, to give each of your services a URL, run: sudo trunkline expose --all"

%preun
[ "$1" != 0 ] || /usr/lib/trunkline/hooks remove || true

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%files
%defattr(-,root,root)
%dir /etc/trunkline
%config(noreplace) /etc/trunkline/trunkline.toml
/usr/bin/trunkline
/usr/lib/NetworkManager/conf.d/*
/usr/lib/docker/plugins/*
/usr/lib/systemd/*/*
/usr/lib/sysusers.d/*
/usr/lib/trunkline
/usr/lib/udev/rules.d/*
/usr/libexec/netavark/*
/usr/share/bash-completion/completions/*
/usr/share/doc/trunkline
/usr/share/fish/vendor_completions.d/*
/usr/share/man/*/*
/usr/share/trunkline
/usr/share/zsh/site-functions/*
