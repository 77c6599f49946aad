//! Finding codes, as reported by `check`, `gc` and `status`, and for degraded networks and endpoints.
//!
//! Problems that have the same remedy share a code. A code is a [fault](Severity::Fault) unless it declares another
//! `severity`. `caused_by` lists the codes that explain it, next to which it is not reported.

use super::Severity;

/// The parent interface does not connect a network to the LAN.
const PARENT: &[FindingCode] = &[FindingCode::ParentMissing, FindingCode::ParentDown, FindingCode::ParentNoCarrier];

/// A container is not attached as it should be, so any of its traffic may be lost.
const ATTACHMENT: &[FindingCode] = &[
    FindingCode::MacAddressFiltered,
    FindingCode::OverlayCoversLan,
    FindingCode::GatewayContainerMissing,
    FindingCode::UpdateIncomplete,
    FindingCode::NetworkUnsupported,
    FindingCode::AddressConflict,
    FindingCode::HostCopied,
    FindingCode::AddressOutsideLan,
    FindingCode::DhcpSubnetChanged,
    FindingCode::EndpointNotReady,
    FindingCode::InterfaceMissing,
    FindingCode::InterfaceModified,
    FindingCode::MacAddressChanged,
    FindingCode::ConfigurationDrift,
    FindingCode::GuardDrift,
    FindingCode::OverlayFilterMissing,
    FindingCode::PolicyNotEnforced,
    FindingCode::PolicyIdentityUnknown,
];

/// A container's packets do not get beyond its network.
const UPLINK: &[FindingCode] = &[
    FindingCode::GatewayUnreachable,
    FindingCode::ParentCannotRoute,
    FindingCode::EgressBlocked,
    FindingCode::UnderlayDown,
];

/// A container's queries do not reach Trunkline's DNS server.
const DNS_SERVER: &[FindingCode] = &[FindingCode::DnsNotRunning, FindingCode::DnsRedirectBroken];

/// A host is cut off from the cluster.
const ISOLATION: &[FindingCode] = &[
    FindingCode::UnderlayDown,
    FindingCode::HostRemoved,
    FindingCode::HostAddressChanged,
    FindingCode::CertificateInvalid,
];

/// Another host's daemon is not running.
const HOST_DOWN: &[FindingCode] = &[FindingCode::HostUnreachable, FindingCode::HostDaemonUnreachable];

impl FindingCode {
    /// Returns whether the code means that a parent interface is missing, is down or has no carrier.
    pub fn is_unusable_parent(self) -> bool {
        PARENT.contains(&self)
    }
}

finding_codes! {
    /// A stable identifier for a problem that Trunkline detected.
    pub enum FindingCode {
        // Networks and parent interfaces
        ParentMissing = "parent_missing",
            "The parent interface does not exist.",
            "Create or reconnect the interface, and the network recovers automatically. To use another interface, run \
             `trunkline setup --parent INTERFACE`.";
        ParentDown = "parent_down",
            "The parent interface is administratively down.",
            "Run `ip link set PARENT up`. To use another interface, run `trunkline setup --parent INTERFACE`.";
        ParentNoCarrier = "parent_no_carrier",
            "The parent interface has no carrier.",
            "Check the cable and the switch port. If the cable has moved, run `trunkline setup --parent INTERFACE`.";
        ParentAddressLost = "parent_address_lost",
            "The host has lost its own IPv4 address on the parent interface.",
            "Apply the host's network configuration again. To move the NIC into a bridge, reboot, or first run \
             `trunkline expose --undo --all` and stop the containers on its networks.",
            caused_by: [PARENT, &[Self::GatewayUnreachable, Self::DhcpServerUnreachable]];
        ParentCannotRoute = "parent_cannot_route",
            "The containers of an ipvlan L3 network are cut off, because the host lacks an address or a default route \
             on the parent interface.",
            "Add both to the host's network configuration, or recreate the network with `--internal`.",
            caused_by: [PARENT];
        ParentNotConfigured = "parent_not_configured",
            "The host lacks an address or a default route on the parent of an ipvlan L3 network, which has no \
             containers yet or may not need a router.",
            "Add both to the host's network configuration, unless the containers talk only to each other.",
            severity: Advice,
            caused_by: [PARENT];
        MacAddressFiltered = "mac_address_filtered",
            "The gateway responds to the host's MAC address, but not to the MAC addresses of containers.",
            "Allow multiple MAC addresses on the switch port or virtual NIC, or use the ipvlan driver.",
            caused_by: [PARENT];
        AddressOutsideLan = "address_outside_lan",
            "A container's static address is not in the LAN's subnet, as after a change of the router.",
            "Remove or correct the address, and recreate the container.",
            caused_by: [PARENT];
        GatewayUnreachable = "gateway_unreachable",
            "The network's gateway does not respond.",
            "Check the router and the switch port's VLANs. Correct a wrong gateway with `trunkline network update \
             --gateway`. For ipvlan L3, give the router a route to the subnet.",
            caused_by: [PARENT, ATTACHMENT, &[Self::ParentCannotRoute]];
        OverlayCoversLan = "overlay_covers_lan",
            "An overlay's subnet overlaps this host's LAN, which its containers therefore cannot reach.",
            "Recreate the network with another subnet.";
        GatewayContainerMissing = "gateway_container_missing",
            "No container has the address in the network's `via` option, so the others cannot leave the network.",
            "Start the gateway container with that address.";
        GatewayContainerBypassed = "gateway_container_bypassed",
            "A container on a network with `via` has another uplink, so its traffic or DNS queries can avoid the \
             gateway.",
            "Disconnect the container from the other network, or make that network internal.";
        UpdateIncomplete = "update_incomplete",
            "The network was updated, but this host has not been able to apply the change yet.",
            "Correct the cause that the message describes. The daemon keeps retrying.";
        NetworkUnsupported = "network_unsupported",
            "The network requires a feature that this version of Trunkline does not have.",
            "Upgrade Trunkline on this host.";
        NetworkRemoving = "network_removing",
            "The network is being removed.",
            "Wait for the removal to finish, then create the network again.";
        NetworkDefinitionRejected = "network_definition_rejected",
            "A network cannot be created from the container runtime's configuration.",
            "Correct the configuration as described in the message.";
        DockerPluginDisabled = "docker_plugin_disabled",
            "Docker uses the network, but the relay that serves Docker's plugin API is not running.",
            "Run `trunkline install --docker`, or remove the Docker network.";
        DockerNetworkMissing = "docker_network_missing",
            "Docker no longer has a network, usually because of `docker system prune`, or because its data was \
             deleted.",
            "Run `trunkline setup` again, or remove the network with `trunkline network rm`.";
        DockerNetworkPruned = "docker_network_pruned",
            "Docker no longer has the network from `trunkline setup`, but only exposed services use it, and they work.",
            "Run `trunkline setup` again before you start a container on that network.",
            severity: Advice;
        MigrationUnfinished = "migration_unfinished",
            "`trunkline network migrate` was interrupted, so containers may be running without their network.",
            "Run the same command again.";
        UnknownDockerNetwork = "unknown_docker_network",
            "Docker has a network with a Trunkline driver that is not in the store, so its containers cannot start.",
            "Remove the Docker network and its containers, and create them again.";

        // Addresses and DNS
        PoolExhausted = "pool_exhausted",
            "The network has no free IP addresses.",
            "Remove unused containers and exposed addresses, or widen the range with `trunkline network update \
             --ip-range`. A larger subnet takes a new network.";
        AddressConflict = "address_conflict",
            "Another device or the host itself uses a container's IP address.",
            "Change one of the addresses. Use `--ip-range` to avoid addresses that are assigned elsewhere.",
            caused_by: [&[Self::HostCopied]];
        AddressNotPinned = "address_not_pinned",
            "Docker does not identify a container, so it can swap addresses with one that starts with it.",
            "Add the line from the hint, or use Docker 29 or later with Trunkline's IPAM driver.",
            severity: Advice;
        AddressRangeOccupied = "address_range_occupied",
            "Other devices on the LAN respond for all free addresses of a network, or for more than a thousand.",
            "Move the range, or find the device that forges the replies. `-o probe=false` ignores them.";
        DhcpServerUnreachable = "dhcp_server_unreachable",
            "No DHCP server responds. New containers cannot get an address, and running ones keep theirs.",
            "Check that the DHCP server is running, is reachable and has free leases.",
            caused_by: [PARENT, &[Self::MacAddressFiltered, Self::GatewayUnreachable]];
        DhcpSubnetChanged = "dhcp_subnet_changed",
            "The host has moved to another subnet, but a container still has a lease from the old one.",
            "Check the new DHCP server, and that the network's `--subnet` and `dhcp_servers` do not exclude it.";
        DhcpLeaseExpired = "dhcp_lease_expired",
            "A DHCP lease expired without a response from the server. The container keeps its address.",
            "Check that the DHCP server is running and reachable. The daemon keeps retrying.",
            caused_by: [PARENT, &[Self::MacAddressFiltered, Self::GatewayUnreachable, Self::DhcpServerUnreachable]];
        DhcpGatewayDiffers = "dhcp_gateway_differs",
            "Containers got another gateway than the host uses, and so may have no internet access.",
            "Correct the DHCP server's gateway, or turn off a second server. Ignore this if the LAN has two routers.",
            severity: Warning;
        DhcpRenewalFailed = "dhcp_renewal_failed",
            "The DHCP server rejected a renewal or offered a lease that could not be applied.",
            "Check the server's address pool and reservations. The daemon keeps retrying.";
        DhcpAddressRefused = "dhcp_address_refused",
            "The DHCP server moved a running container away from the address that it requested.",
            "Free or reserve the address on the server, and restart the container. Until then, a restart fails.";
        DockerAddressStale = "docker_address_stale",
            "The DHCP server moved a running container, and Docker still reports its old address.",
            "Restart the container. Until then, programs that read addresses from Docker cannot reach it.",
            severity: Warning;
        DnsNotRunning = "dns_not_running",
            "A network's containers use the DNS server, but it is not running.",
            "Start the `trunkline-dns` service.";
        DnsRedirectBroken = "dns_redirect_broken",
            "A container's lookups do not reach the DNS server, so only Docker's or Podman's own server answers them.",
            "Check that `nft` is installed, and restart the `trunkline-dns` service.";
        DnsServersDisagree = "dns_servers_disagree",
            "A Podman container has a DNS server that bypasses its `--dns` flag, or that does not know the names on \
             all of the container's networks.",
            "Enable `dns` on the network, and undo any `--dns-add`. With `--dns`, use only bridges that have DNS. A \
             rootless container needs a pod, not a bridge.",
            severity: Warning,
            caused_by: [PARENT, ATTACHMENT, DNS_SERVER, &[Self::DnsLookupFailed]];
        PodmanApiUnavailable = "podman_api_unavailable",
            "Podman's API has not described some containers, so their `--dns` flags and their labels are ignored.",
            "Unmask and start `podman.socket`, or find out why Podman hangs.",
            severity: Advice;
        DnsUpstreamUnreachable = "dns_upstream_unreachable",
            "A server that resolves the containers' public names is not responding.",
            "Check that it is running and reachable from this host, or replace it.",
            caused_by: [PARENT, ATTACHMENT, DNS_SERVER, UPLINK, &[Self::DnsLookupFailed, Self::ParentAddressLost]];
        PublicNamesUnresolved = "public_names_unresolved",
            "The LAN works, but public names do not resolve, as during an internet outage.",
            "Check the internet connection. If it works, check the upstream servers of the LAN's DNS server.",
            severity: Warning,
            caused_by: [&[Self::GatewayUnreachable, Self::DnsUpstreamUnreachable, Self::ParentAddressLost]];
        HostResolverSilent = "host_resolver_silent",
            "The DNS server that containers inherit from the host does not respond to the host either.",
            "Start that server, or replace it in the host's resolver settings. Ignore this if the site has no DNS.",
            severity: Warning,
            caused_by: [&[Self::DnsUpstreamUnreachable]];
        DnsLookupFailed = "dns_lookup_failed",
            "A container cannot resolve its own name, or its `.local` name.",
            "Follow the hint, or restart the `trunkline-dns` service.",
            caused_by: [PARENT, ATTACHMENT, DNS_SERVER];
        DnsNameConflict = "dns_name_conflict",
            "A container's alias is also the name of another container on the network.",
            "Change the alias or rename the other container.";

        // Services
        ServiceUnreachable = "service_unreachable",
            "A service does not accept connections from the LAN on the port of its URL, or on another published port.",
            "Follow the hint. The program must listen on all addresses, and on the port that the mapping leads to.",
            caused_by: [PARENT, ATTACHMENT, &[Self::GatewayUnreachable, Self::SidecarStranded]];
        PageFailed = "page_failed",
            "A service accepts connections, but a browser gets an error at its URL.",
            "Follow the hint. Many applications accept only the names in their own settings.",
            severity: Warning;
        ContainerNotReady = "container_not_ready",
            "A container is still starting, is unhealthy, has crashed or keeps exiting, or a manual start has failed.",
            "Read the container's log, or the error in the message.",
            severity: Warning,
            caused_by: [&[Self::ContainerStartFailed, Self::SidecarStranded]];
        SidecarStranded = "sidecar_stranded",
            "A container has no network, because the one whose network it shares was restarted or replaced.",
            "Restart the container, or recreate it if the other one was replaced.";
        ContainerBlocksTraffic = "container_blocks_traffic",
            "A firewall rule, route or setting inside a container stops some of its traffic.",
            "If that is unintended, follow the hint.",
            severity: Warning;

        // Endpoints and interfaces
        EndpointNotReady = "endpoint_not_ready",
            "Docker took a container's interface, but the daemon cannot find it, so its ports and DNS are not set up.",
            "Restart the container. If the problem persists, let the daemon see Docker's processes and mounts.";
        InterfaceMissing = "interface_missing",
            "A container's interface is missing.",
            "Restart the container if the daemon does not recreate the interface. For an exposed service, run \
             `trunkline network disconnect NETWORK CONTAINER` instead, and the daemon attaches it again.";
        EndpointEvicted = "endpoint_evicted",
            "A running container lost its interface because this host was removed, or another host has its address.",
            "Restart the container, or connect it to the network again.";
        ContainerStartFailed = "container_start_failed",
            "Docker or Podman could not start a container that uses a Trunkline network.",
            "Correct the cause that the message describes, then start the container, or remove it.";
        ExposeFailed = "expose_failed",
            "A service that `trunkline expose` should give a URL has none. Its ports on the host are not affected.",
            "Correct the cause that the message describes. The daemon keeps trying.",
            caused_by: [PARENT];
        UrlLost = "url_lost",
            "A running service no longer has the URL that `trunkline expose` gave it.",
            "Follow the hint to restore the URL, or to accept the change.",
            severity: Warning;
        ExposeBlocked = "expose_blocked",
            "The host's firewall keeps the LAN from an exposed service, as it does at the service's old URL.",
            "If that is unintended, allow the host's port in that firewall.",
            severity: Warning;
        ContainerNetworkLost = "container_network_lost",
            "A container runs without one of its networks, after a failed Docker start or a failed Podman reload.",
            "Correct the cause. The daemon then connects a Docker container again. In Podman, repeat the reload.";
        InterfaceModified = "interface_modified",
            "A container's interface was renamed or reconfigured inside the container, or has lost a route.",
            "If the change was unintended, disconnect and reconnect the container.";
        MacAddressChanged = "mac_address_changed",
            "An overlay container's MAC address was changed, so its traffic is dropped.",
            "Restore the original MAC address inside the container.";
        FloatingIpConflict = "floating_ip_conflict",
            "Several containers on this host hold the same floating IP.",
            "Check that their keepalived instances use the same virtual router ID, and do not set `use_vmac`.";
        FloatingIpUnsupported = "floating_ip_unsupported",
            "Floating IPs do not work across hosts, because the kernel forbids rewriting packets in a user namespace.",
            "Run Trunkline in a privileged LXC container or a virtual machine.";
        PublishedPortInUse = "published_port_in_use",
            "Another process is listening on a published port.",
            "Find the process with `ss -lntup` and stop it, or publish a different port.";
        GuardDrift = "guard_drift",
            "The interfaces or port filters that guard a container are missing or were modified.",
            "Wait a minute for the daemon to repair them. If the problem persists, restart the container.";
        RepairedRepeatedly = "repaired_repeatedly",
            "Another program keeps changing something that the daemon then repairs, which interrupts traffic.",
            "Make that program ignore Trunkline's interfaces and nftables tables.",
            severity: Warning;
        ConfigurationDrift = "configuration_drift",
            "An interface, route, table or other kernel object that Trunkline manages is missing or was modified.",
            "Wait a minute for the daemon to repair it. If the problem persists, check the daemon log.",
            caused_by: [PARENT];

        // Overlays and egress
        OverlayTrafficLost = "overlay_traffic_lost",
            "Full-size packets do not reach a container on another host, although the tunnel to that host works.",
            "Follow the hint, or run `trunkline explain` for the two containers.",
            caused_by: [ATTACHMENT, ISOLATION, &[Self::MtuMismatch, Self::StoreUnreachable, Self::StoreAccessDenied]];
        OverlayFilterMissing = "overlay_filter_missing",
            "The packet filters that protect an overlay from spoofing or interception are missing or were modified.",
            "Wait a minute for the daemon to repair them. If the problem persists, check the daemon log.";
        PortFilterUnavailable = "port_filter_unavailable",
            "The daemon cannot load BPF, so containers on overlays can use each other's IP addresses.",
            "The reason is in the daemon's log. Run only containers that you trust on this host, or move them to a \
             physical or virtual machine.",
            severity: Advice;
        PolicyNotEnforced = "policy_not_enforced",
            "The filters that enforce network policies are missing, were modified or could not be installed.",
            "Wait a minute for the daemon to repair them. If the problem persists, check the daemon log.",
            caused_by: [&[Self::InterfaceMissing]];
        PolicyIdentityUnknown = "policy_identity_unknown",
            "A container's labels are unknown or come from its image, so a policy that might select it isolates it.",
            "Follow the hint, which depends on the runtime. A container can have at most 8 KiB of labels.";
        PolicyPeerUnverified = "policy_peer_unverified",
            "A rule does not admit a container, because its labels are unknown or come from its image.",
            "If the rule should admit it, follow the hint.",
            severity: Warning;
        PolicySelectorUnmatched = "policy_selector_unmatched",
            "A network policy names a missing network, or has a selector that matches no running container.",
            "Compare it with the names and labels in `trunkline endpoint ls --format json`.",
            severity: Advice;
        PolicyUnguarded = "policy_unguarded",
            "A policy limits the egress of a macvlan or ipvlan container that has no guard, and so can bypass it.",
            "If you do not trust the container, move it to an overlay or to a macvlan network with `-o guard=true`.",
            severity: Advice;
        PolicyAllowsExposed = "policy_allows_exposed",
            "An egress rule allows the address of an exposed service, although the policies close its old URL.",
            "Leave the LAN's subnet out of the rule, as the peer `internet` does, or allow the old URL too.",
            severity: Advice;
        InterfaceUnprotected = "interface_unprotected",
            "A container that a policy isolates on all networks has an interface that Trunkline does not manage.",
            "Disconnect the container from that interface's network, or limit the policy with `spec.networks`.";
        MulticastOverload = "multicast_overload",
            "An overlay has too many multicast groups or membership reports, so every host gets all of its multicast.",
            "Find the container that joins so many groups, for example with `trunkline capture` and the filter `igmp`.";
        MtuMismatch = "mtu_mismatch",
            "An overlay's packets are larger than a host's underlay MTU.",
            "Raise the MTU on that host, or lower the overlay's with `trunkline network update -o mtu=BYTES`.";
        OverlayNotEncrypted = "overlay_not_encrypted",
            "The cluster encrypts new overlays, but this one is older, or a hostile host created it.",
            "Recreate the network. To keep it unencrypted without this warning, add `-o encrypted=false`.",
            severity: Warning;
        WireguardUserspace = "wireguard_userspace",
            "Encrypted overlays use wireguard-go, which is much slower than the kernel's WireGuard.",
            "Install the WireGuard kernel module and reboot. For an LXC container, load the module on its host.",
            severity: Advice;
        WireguardKeyMissing = "wireguard_key_missing",
            "A host's current public key is not in the store, so it cannot exchange encrypted traffic.",
            "Check that the daemon on that host is running and can reach the store.";
        WireguardPeerUnreachable = "wireguard_peer_unreachable",
            "A host that shares an encrypted overlay does not respond through WireGuard.",
            "Open the UDP port (4799 by default) on both hosts. At most one of the two can be behind NAT.",
            caused_by: [ISOLATION, HOST_DOWN];
        NatBlocksTunnel = "nat_blocks_tunnel",
            "Two hosts are behind different NATs, or an unencrypted overlay would have to cross NAT.",
            "Use an encrypted overlay. If both are behind NAT, forward a port to one and set `wireguard_endpoint`.",
            caused_by: [ISOLATION, HOST_DOWN];
        HostAccessUnavailable = "host_access_unavailable",
            "This host and a container cannot reach each other although the network has `host_access`.",
            "Follow the hint in the message. The daemon tries again within a minute.",
            caused_by: [PARENT, ATTACHMENT, &[Self::ParentAddressLost]];
        EgressBlocked = "egress_blocked",
            "The host's firewall may drop traffic that leaves an overlay.",
            "Allow forwarding to and from `trunkline-gw`.",
            caused_by: [ATTACHMENT, &[Self::EgressSubnetConflict]];
        EgressSubnetConflict = "egress_subnet_conflict",
            "The egress subnet contains an address that the host needs to reach.",
            "Remove the containers that use egress so that a new subnet is chosen from `--egress-pool`.";

        // Hosts and the store
        KernelModuleMissing = "kernel_module_missing",
            "A kernel module is not available.",
            "Load it with `modprobe` if your networks need it.";
        KernelLimitTooLow = "kernel_limit_too_low",
            "This host has too many containers for the kernel's neighbor table or receive backlog.",
            "Raise the sysctl that the hint names.";
        UnderlayDown = "underlay_down",
            "The interface through which this host reaches the other hosts is down, has no carrier or has no address.",
            "Bring the interface up, and check the cable, the switch port and the `advertise` setting.",
            caused_by: [PARENT, &[Self::ParentAddressLost]];
        HostUnreachable = "host_unreachable",
            "Another host is down, and its containers were removed from the forwarding tables.",
            "Bring the host back online, or remove it with `trunkline cluster remove --force`.",
            caused_by: [ISOLATION, &[Self::StoreMemberDown]];
        HostDaemonUnreachable = "host_daemon_unreachable",
            "The daemon on another host is unreachable, but its containers may still be running.",
            "Start that daemon. If the host is permanently gone, run `trunkline cluster remove --force`.",
            caused_by: [ISOLATION, &[Self::StoreMemberDown]];
        GossipUnavailable = "gossip_unavailable",
            "Serf is missing, cannot run or reaches no host, so there are no gossip events. Networks still work.",
            "Install Serf, free and open its port (the `bind` setting), and use one keyring. The daemon keeps trying.",
            severity: Advice;
        HostRemoved = "host_removed",
            "This host was removed from the cluster, which may have given its containers' IP addresses to others.",
            "Remove the containers that were moved, run `trunkline cluster leave`, and join with a new token.";
        HostAddressChanged = "host_address_changed",
            "A host has a new IP address, so its etcd cannot run or it no longer reaches the managed store.",
            "Restore the old address, or run the commands in the hint.";
        HostNotResynced = "host_not_resynced",
            "A host has not rewritten its records since the shared store was restored.",
            "Connect its daemon to the store. If the host is permanently gone, run `trunkline cluster remove --force`.";
        DuplicateHostId = "duplicate_host_id",
            "Another running host has this host's ID, because it was cloned and started during a store outage.",
            "Reboot the clone while the original is running.";
        HostCopied = "host_copied",
            "Another machine answers with the MAC address of a container, as a copy of this host or an ARP cache does.",
            "If there is no copy, set `probe=false` on the network. Otherwise, shut down the copy or reset it.";
        CertificateInvalid = "certificate_invalid",
            "A host of a managed cluster runs, but its certificate has expired, or its clock is so wrong that it or \
             its peers reject a valid one.",
            "Correct the clock. If the certificate has really expired, let the host leave the cluster and join again.";
        DuplicateHostName = "duplicate_host_name",
            "Several running hosts have the same name, so that name is ambiguous.",
            "Give each host a unique `host_name` and restart its daemon.";
        DuplicateHostAddress = "duplicate_host_address",
            "Several running hosts advertise the same IP address, so overlay traffic cannot reach all of them.",
            "Set `advertise` on each host to an interface with a unique address, and restart its daemon.";
        StoreMemberDown = "store_member_down",
            "The etcd of a voter or learner is down or cut off, so the managed store survives fewer failures.",
            "Follow the hint in the message.",
            caused_by: [ISOLATION];
        StoreMemberDamaged = "store_member_damaged",
            "The etcd of a voter or learner cannot start, because its data is damaged, outdated or incompatible.",
            "While the other voters have a quorum, wait for the automatic rebuild. Otherwise follow the hint.";
        StoreUnprotected = "store_unprotected",
            "The nftables rules that let only members connect to this host's etcd are missing or were modified.",
            "Wait a minute for the daemon to repair them. If the problem persists, check the daemon log.";
        StoreDiskFull = "store_disk_full",
            "The disk on which a voter or learner keeps the managed store is full.",
            "Free some space. etcd then continues by itself.";
        StoreUnwritable = "store_unwritable",
            "The daemon cannot write to its embedded store, so containers cannot start.",
            "Make the disk writable. If the file is damaged or missing, restart the daemon, which recovers it.";
        StoreFull = "store_full",
            "etcd has reached its space quota and rejects all changes.",
            "Compact and defragment etcd, then clear its alarm. The hint in the message has the commands.";
        StoreNotCompacted = "store_not_compacted",
            "etcd's history is not being compacted, so etcd will eventually fill up.",
            "Start etcd with `--auto-compaction-retention=1h`.";
        StoreRecovering = "store_recovering",
            "The shared store was restored, and the hosts are rewriting their records.",
            "Wait up to 30 seconds.";
        StoreStale = "store_stale",
            "This host is connected to a store that a restored copy has replaced.",
            "Stop the old store's servers, and connect this host to the current store.";
        StoreUnreachable = "store_unreachable",
            "The shared store is unreachable.",
            "Check that etcd or Consul is running and reachable from this host.",
            caused_by: [ISOLATION, &[Self::StoreMemberDown, Self::StoreMemberDamaged, Self::StoreDiskFull]];
        StoreAccessDenied = "store_access_denied",
            "The shared store refuses this host's token, password or certificate, or grants it too little.",
            "Correct the credentials. They must allow writing Trunkline's keys and, in Consul, sessions.",
            caused_by: [&[Self::CertificateInvalid]];
        InvalidRecord = "invalid_record",
            "A stored record is invalid and was skipped.",
            "Run `trunkline gc` to repair or remove it. Stop any containers that depend on it first.";
        AllocationMissing = "allocation_missing",
            "An IP address is in use but is not allocated in the store.",
            "If the problem persists, disconnect and reconnect the container.";
        UnknownContainerInterface = "unknown_container_interface",
            "A container has a Trunkline interface that is not in the store.",
            "Restart the container. Only if that fails, recreate its Docker network.";
        UnknownHostInterface = "unknown_host_interface",
            "A host interface is labeled as managed by Trunkline but is not in the store.",
            "If it is unused, remove it with `ip link del`.";

        // Unused resources
        UnusedResource = "unused_resource",
            "An interface, address, record or other resource was left behind, and nothing uses it.",
            "Run `trunkline gc`, or wait for the daemon's periodic cleanup.",
            caused_by: [&[Self::StoreAccessDenied]];

        // Risks
        StoreDiskLow = "store_disk_low",
            "The disk that has the embedded store is nearly full.",
            "Free some space.",
            severity: Warning,
            caused_by: [&[Self::StoreDiskFull]];
        StoreRecovered = "store_recovered",
            "The embedded store was damaged or missing, and the daemon recovered it from a snapshot.",
            "Check the disk for errors, then delete the damaged file that the hint names.",
            severity: Warning;
        StoreDiskSlow = "store_disk_slow",
            "A voter or learner needs seconds to write to its disk, which delays new containers.",
            "Reduce the load on that disk, or move the state directory to a faster one.",
            severity: Warning;
        StoreNotRedundant = "store_not_redundant",
            "The cluster has three or more hosts but fewer voters, so one failure can stop the store.",
            "Run `trunkline cluster status` on a voter to see why the other hosts are clients.",
            severity: Warning;
        SubnetMismatch = "subnet_mismatch",
            "The network's subnet differs from that of its parent interface.",
            "Recreate the network with the LAN's subnet, unless the LAN really has two.",
            severity: Advice;
        RangeOverlapsLan = "range_overlaps_lan",
            "A DHCP server on the LAN may lease the network's addresses to other devices.",
            "Choose a range outside the DHCP pool with `trunkline network update --ip-range`, or use DHCP.",
            severity: Advice;
        OverlayCoversDockerBridge = "overlay_covers_docker_bridge",
            "An overlay's subnet overlaps that of `docker_gwbridge`, or probably will once Docker creates that bridge. \
             Docker cannot start a container that needs both.",
            "Recreate the network with another subnet, or without `--subnet`.",
            severity: Warning;
        DockerIpamNotShared = "docker_ipam_not_shared",
            "Docker's own IPAM driver assigns the addresses of an overlay that other hosts use too, and does not know \
             which ones they have taken.",
            "Recreate the Docker network with `--ipam-driver trunkline`, or with the same `--gateway` and a separate \
             `--ip-range` on each host.",
            severity: Advice;
        PublishedPortsIgnored = "published_ports_ignored",
            "A macvlan or ipvlan container's published port is not available on the host, or not at all.",
            "Connect to the container's own address. For a port on the host, give a bridge network the default route.",
            severity: Advice;
        InvalidLabel = "invalid_label",
            "A container's `trunkline.port`, `trunkline.scheme` or `trunkline.name` label is invalid or has no effect.",
            "Correct the label, or move it to the pod or container that owns the network. Then recreate that one.";
        HostAccessShadowed = "host_access_shadowed",
            "The host reaches a container through a macvlan interface of your own instead of `host_access`.",
            "Run the command in the hint, and remove that interface from the host's configuration.",
            severity: Advice;
        MdnsNameConflict = "mdns_name_conflict",
            "The host, a device or another service answers for a container's `.local` name.",
            "Give the container another hostname or alias. It gets the name as soon as that is free.",
            severity: Warning;
        OptionIgnored = "option_ignored",
            "One of the network's options has no effect.",
            "Remove the option from the network's definition.",
            severity: Advice;
        ExportedRouteWithdrawn = "exported_route_withdrawn",
            "A container on a network with `export_routes` is not ready, so other machines cannot reach it \
             or reply to it.",
            "Make sure that the container can become healthy without contacting other machines.",
            severity: Warning;
        CheckInconclusive = "check_inconclusive",
            "A probe gets no reply, a test ran out of time or a runtime cannot be asked, but no fault could be proven.",
            "Run `trunkline check` again. If the warning persists, follow its hint.",
            severity: Inconclusive;

        // Failed maintenance
        InspectionFailed = "inspection_failed",
            "The daemon could not read the state of the kernel or the store.",
            "Fix the cause given in the message, then run `trunkline check` again.";
        RepairFailed = "repair_failed",
            "The daemon could not repair a network or a container's interface, or clean up after a container.",
            "Fix the cause given in the message. The daemon keeps retrying.";

        // Connectivity tests between hosts
        PeerAddressFamilyMismatch = "peer_address_family_mismatch",
            "One host advertises an IPv4 address and the other an IPv6 address.",
            "Use `--advertise` to select the same address family on all hosts.";
        VxlanBlocked = "vxlan_blocked",
            "VXLAN packets do not reach the other host.",
            "Open the UDP port (4789 by default) on both hosts and on any firewall between them.",
            caused_by: [ISOLATION, HOST_DOWN];
        PathMtuTooSmall = "path_mtu_too_small",
            "Full-size packets do not reach the other host.",
            "Raise the MTU between the hosts, or lower that of their interfaces and of the overlays.",
            caused_by: [ISOLATION, HOST_DOWN];
        VxlanTransferFailed = "vxlan_transfer_failed",
            "VXLAN packets reach the other host, but a TCP transfer over VXLAN fails.",
            "Allow inbound VXLAN on this host. If it is allowed, disable NIC checksum offload on both hosts.",
            caused_by: [ISOLATION, HOST_DOWN];
        PeerQueryFailed = "peer_query_failed",
            "Another host's daemon does not respond to queries, so the path to it cannot be tested.",
            "Check that its daemon is running, and that the cluster's TCP ports are open on that host.",
            caused_by: [ISOLATION, HOST_DOWN];
    }
}
