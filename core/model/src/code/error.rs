//! Error codes, as returned by the API and shown by every frontend.

codes! {
    /// A stable identifier for the cause of an error.
    pub enum ErrorCode {
        InvalidArgument = "invalid_argument",
            "A name, address or other value is malformed or does not apply.",
            "Correct the value named in the message.";
        InvalidOption = "invalid_option",
            "A network option has an invalid value or conflicts with another option.",
            "See `trunkline network create --help-all` for the accepted values.";
        UnknownOption = "unknown_option",
            "The driver does not have this option.",
            "Check the spelling and the driver.";
        InvalidSubnet = "invalid_subnet",
            "A subnet, IP range, gateway or auxiliary address is invalid.",
            "Use CIDR notation, and keep ranges and addresses inside the subnet.";
        InvalidConfig = "invalid_config",
            "The configuration is invalid.",
            "Correct the setting named in the message.";
        Unsupported = "unsupported",
            "The network or host does not support the requested feature.",
            "Remove the option, or use a network type that supports it.";
        PermissionDenied = "permission_denied",
            "The user is not allowed to perform this operation.",
            "Run the command as root.";
        Busy = "busy",
            "A concurrent operation prevented this one from completing.",
            "Try again.";
        NetworkNotFound = "network_not_found",
            "The network does not exist.",
            "List networks with `trunkline network ls`.";
        NetworkExists = "network_exists",
            "A network with this name already exists.",
            "Choose another name, or remove the existing network.";
        NetworkMismatch = "network_mismatch",
            "The request does not match the settings of the existing network.",
            "Compare it with `trunkline network inspect`, then change the request or run `trunkline network update`.";
        UpdateRejected = "update_rejected",
            "A change to a network would strand a container, or Docker cannot follow it. Nothing was changed.",
            "Stop the containers that the message names, or choose other settings. An exposed service keeps its \
             address until you run `trunkline expose --undo SERVICE`.";
        NetworkInUse = "network_in_use",
            "The network still has containers, or a container runtime uses it.",
            "Disconnect its containers on every host, and remove any Docker network that refers to it. For exposed \
             services, run `trunkline expose --undo --all`.";
        VniInUse = "vni_in_use",
            "The VXLAN network identifier (VNI) is already in use.",
            "Choose another one with `-o vxlanid_list=VNI`, or omit the option.";
        ParentRequired = "parent_required",
            "No parent interface was specified, or `auto` found none.",
            "Add `-o parent=INTERFACE`.";
        ParentNotFound = "parent_not_found",
            "The parent interface does not exist on this host.",
            "List interfaces with `trunkline parent ls`.";
        ParentInUse = "parent_in_use",
            "The parent interface is in use by an incompatible network or interface.",
            "Use another interface or a VLAN, or match the driver and mode already in use.";
        InvalidParent = "invalid_parent",
            "The interface cannot be used as the parent of this network.",
            "Choose another interface from `trunkline parent ls`.";
        IpamPluginFailed = "ipam_plugin_failed",
            "The third-party IPAM plugin of a CNI configuration failed.",
            "See the plugin's message and its log.";
        InterfaceConflict = "interface_conflict",
            "An unrelated interface is in an interface group that Trunkline uses.",
            "Move it out of the group with `ip link set INTERFACE group 0`.";
        InterfaceNotFound = "interface_not_found",
            "An interface that Trunkline created is missing.",
            "Restart the container.";
        SubnetOverlap = "subnet_overlap",
            "The subnet overlaps another subnet.",
            "Choose another subnet.";
        AddressInUse = "address_in_use",
            "The IP address is reserved, or in use by a container or another device.",
            "Choose another address, or let Trunkline allocate one.";
        AddressOutOfRange = "address_out_of_range",
            "The IP address is outside the network's subnets.",
            "Choose an address in a subnet shown by `trunkline network inspect`.";
        MacInUse = "mac_in_use",
            "The MAC address is already in use.",
            "Choose another MAC address, or let Trunkline generate one.";
        PortInUse = "port_in_use",
            "A published port, the VXLAN port or the WireGuard port is already in use on the host.",
            "Choose another port, or stop the process that uses it.";
        PoolExhausted = "pool_exhausted",
            "No free IP address or subnet is left in the pool.",
            "Remove unused containers, exposed addresses or networks, or use a larger range.";
        DhcpNoLease = "dhcp_no_lease",
            "No usable lease was obtained from a DHCP server.",
            "Check that the server is running and has free leases, and that the switch allows multiple MAC addresses.";
        EndpointNotFound = "endpoint_not_found",
            "The container does not exist, or is not connected to the network.",
            "List containers with `trunkline endpoint ls`.";
        EndpointExists = "endpoint_exists",
            "The container name is taken, or the container is already connected to the network.",
            "Choose another name, or disconnect the existing container.";
        EndpointRemote = "endpoint_remote",
            "The container is attached on another host.",
            "Run the command on that host.";
        InvalidPolicy = "invalid_policy",
            "A policy file is invalid, or the policies exceed a limit. Nothing was changed.",
            "Correct the line that the message names.";
        PolicyNotFound = "policy_not_found",
            "The policy does not exist.",
            "List policies with `trunkline policy ls`.";
        PolicyUnconfirmed = "policy_unconfirmed",
            "A change to the policies is stored, but a host did not confirm that it is in force.",
            "Run `trunkline check` on that host. To ask the hosts again, repeat `trunkline policy apply`.";
        PolicyUnenforceable = "policy_unenforceable",
            "A policy could select a container on which it cannot be enforced.",
            "Use ipvlan L3 mode instead of L3S, or limit the policy to other networks.";
        SandboxNotFound = "sandbox_not_found",
            "No container of this name was started with `trunkline run` on this host.",
            "List them with `trunkline ps -a`.";
        SandboxExists = "sandbox_exists",
            "A container with this name or network namespace already exists.",
            "Choose another name, or remove the container with `trunkline rm`.";
        SandboxRunning = "sandbox_running",
            "The container is still running.",
            "Stop it first, or use `trunkline rm -f`.";
        SandboxNotRunning = "sandbox_not_running",
            "The container has exited.",
            "Start a new one with `trunkline run`.";
        ProcessNotFound = "process_not_found",
            "The process does not exist.",
            "Check the PID.";
        NamespaceNotFound = "namespace_not_found",
            "The path is not a network namespace, or the namespace was deleted.",
            "Check the path, and that the container is still running.";
        HostNamespace = "host_namespace",
            "The target is the host's own network namespace.",
            "Specify a process or path in another network namespace.";
        HostNotFound = "host_not_found",
            "The host is not a member of the cluster.",
            "List hosts with `trunkline host ls`.";
        HostActive = "host_active",
            "The host cannot be removed while its daemon or containers may be running.",
            "Stop the daemon on that host, then remove it from another host.";
        HostConflict = "host_conflict",
            "Another host has the same host ID, usually because it was cloned.",
            "Stop the daemon on the clone and delete its state directory.";
        RotationRejected = "rotation_rejected",
            "The WireGuard key was not replaced, because the host has no tunnel or a peer could not learn the new key.",
            "Start the daemons that the message names, then try again.";
        HostExists = "host_exists",
            "The cluster already has a host with this name or ID.",
            "Set a unique `host_name`, or remove the other host with `trunkline cluster remove --force`.";
        HostRemoved = "host_removed",
            "This host was removed from the cluster, and its certificate is revoked.",
            "Run `trunkline cluster leave`, then join again with a new token.";
        InvalidToken = "invalid_token",
            "The join token is malformed, unknown, used or expired.",
            "Create a new one with `trunkline cluster token`.";
        ClusterUnreachable = "cluster_unreachable",
            "Another host of the cluster did not respond.",
            "Check that its daemon is running, and that the cluster's TCP ports are open.";
        ClusterState = "cluster_state",
            "The command does not apply to this host's role, or to the current state of the cluster.",
            "Check `trunkline cluster status`, and follow the hint in the message.";
        ClockSkew = "clock_skew",
            "The clocks of two hosts differ too much for certificates to be verified.",
            "Synchronize both clocks with NTP.";
        EtcdFailed = "etcd_failed",
            "etcd is not installed, is too old or failed to start.",
            "Install etcd 3.4 or later, and read the log that the message names.";
        StoreUnreachable = "store_unreachable",
            "The store is unreachable or could not complete the request.",
            "Check `trunkline status` and the store's servers or disk, then try again.";
        StoreFull = "store_full",
            "etcd has reached its space quota and rejects all changes.",
            "Compact and defragment etcd, then clear its alarm. The hint in the message has the commands.";
        StoreRecovering = "store_recovering",
            "The shared store was restored, and the hosts are rewriting their records.",
            "Try again in 30 seconds.";
        StoreStale = "store_stale",
            "This host is connected to a store that a restored copy has replaced.",
            "Stop the old store's servers, and connect this host to the current store.";
        StoreConflict = "store_conflict",
            "The request conflicts with data in the store.",
            "Try again. If the error persists, run `trunkline check`.";
        StoreError = "store_error",
            "The store could not be opened or rejected the request.",
            "Follow the hint in the message, and check the daemon log.";
        InvalidRecord = "invalid_record",
            "A record in the store is corrupt or was written by an incompatible version.",
            "Run `trunkline check`. Upgrade this host, or restore the store from a backup.";
        KernelModuleMissing = "kernel_module_missing",
            "A required kernel module is not loaded.",
            "Load it with `modprobe`.";
        KernelError = "kernel_error",
            "The kernel rejected a network operation.",
            "Check the cause in the message, and run `trunkline check`.";
        IoError = "io_error",
            "A file or system operation failed.",
            "Check the path, its permissions and the free disk space.";
        FileExists = "file_exists",
            "A file already exists and will not be overwritten.",
            "Move the file, or choose another path.";
        CommandFailed = "command_failed",
            "A command could not be started, or a helper program failed.",
            "Check that the command exists and is executable.";
        RuntimeUnavailable = "runtime_unavailable",
            "Docker or Podman is stopped, busy or too old, or rejected a request of `trunkline setup`.",
            "Try again if it is only busy. Otherwise, start or upgrade it, or fix the cause in the message.";
        CheckFailed = "check_failed",
            "A check found problems.",
            "Run `trunkline check` and follow the hint for each finding.";
        DaemonUnreachable = "daemon_unreachable",
            "The daemon is not running or did not respond.",
            "Check that the daemon is running, and the socket path.";
        DaemonFailed = "daemon_failed",
            "The daemon failed to start or stopped with an error.",
            "Fix the cause in the daemon's log, then restart the daemon.";
        InvalidResponse = "invalid_response",
            "The client could not parse the daemon's response.",
            "Use the same version of the client and the daemon.";
        InvalidRequest = "invalid_request",
            "The API request is malformed.",
            "Compare the request with `/v1/openapi.json`.";
        UnknownRoute = "unknown_route",
            "The API does not have this path or method.",
            "Check the request, and use the same version of the client and the daemon.";
        RequestTooLarge = "request_too_large",
            "The request body exceeds the size limit.",
            "Send a smaller request.";
        LimitExceeded = "limit_exceeded",
            "A limit of Trunkline or the kernel was reached, such as the number of bridge ports or open files.",
            "Raise the limit that the message names, reduce the request, or try again later.";
        Internal = "internal",
            "An unexpected error occurred.",
            "Check the daemon log, and report a bug if the error persists.";
    }
}
