//! Command examples. Tests parse each one and check that it fits in an 80-column terminal.

/// Pairs of a command and a shell script that demonstrates it.
pub(super) const EXAMPLES: &[(&str, &str)] = &[
    (
        "trunkline",
        r"
# Give every running service a URL on the LAN
trunkline expose --all

# Show the containers and their addresses
trunkline status

# Diagnose problems
trunkline check",
    ),
    (
        "setup",
        r"
# Create and test the network `lan`
trunkline setup

# Show what that would do
trunkline setup --dry-run

# Add a second network, on VLAN 20
trunkline setup --parent eth0.20 --name iot

# Share the host's MAC address, if a hypervisor blocks others
trunkline setup --driver ipvlan",
    ),
    (
        "expose",
        r"
# Give every service a URL, including those that you add later
trunkline expose --all

# Show what that would do
trunkline expose --all --dry-run

# Expose one service, and correct its name and port
trunkline expose jellyfin --name movies --port 8096

# Stop exposing it
trunkline expose --undo jellyfin

# Give a name to a port of the host
trunkline expose --name cockpit --port 9090",
    ),
    (
        "daemon",
        r"
# Run with a configuration file
trunkline daemon --config /etc/trunkline/trunkline.toml

# Join a cluster that uses etcd
trunkline daemon --store etcd://192.168.1.5:2379 --advertise eth0",
    ),
    (
        "capture",
        r"
# Show a container's DNS traffic
trunkline capture web port 53

# Save the traffic between two containers for 30 seconds
trunkline capture --duration 30s -w web.pcapng web host db

# Capture all containers of a network on one host
trunkline capture --host host2 lan arp or icmp

# Write to standard output; add `| wireshark -k -i -` for a live view
trunkline capture -w - web",
    ),
    (
        "docker-relay",
        r"
# Serve Docker's plugins for a daemon that has its own socket
trunkline docker-relay --socket /srv/trunkline/api.sock",
    ),
    (
        "dns",
        r"
# Use a custom domain for container names
trunkline dns --domain containers.home.arpa

# Forward corp.example to one server and everything else to another
trunkline dns --server corp.example=10.0.0.53 --server 192.168.1.1",
    ),
    (
        "web",
        r"
# Serve the page on this host, and print its URL
trunkline web

# Serve it to other machines, with TLS and the viewer token
trunkline web --listen 0.0.0.0:9680 --allow-host map.example.com",
    ),
    (
        "web token",
        r"
# Print the viewer token
trunkline web token

# Lock out everyone who has the current token
trunkline web token --rotate",
    ),
    (
        "cluster init",
        r"
# Create a cluster and print the command that adds a host
trunkline cluster init

# Use a specific interface for traffic between hosts
trunkline cluster init --advertise eth1

# Use plain VXLAN for new overlays
trunkline cluster init --encrypted=false",
    ),
    (
        "cluster join",
        r"
# Join a cluster
trunkline cluster join tl1-TOKEN

# Read the token from standard input, so that `ps` does not show it
trunkline cluster join",
    ),
    (
        "cluster status",
        r"
# Show the hosts and the failures that the cluster survives
trunkline cluster status",
    ),
    (
        "cluster token",
        r"
# Print the command that adds a host
trunkline cluster token

# Create a short-lived token for a host that must not run the store
trunkline cluster token --quiet --ttl 10m --client-only",
    ),
    (
        "cluster token ls",
        r"
# List the unused tokens
trunkline cluster token ls",
    ),
    (
        "cluster token rm",
        r"
# Revoke a token that has leaked
trunkline cluster token rm 5c1e0f4b9a27",
    ),
    (
        "cluster update",
        r"
# Encrypt new overlays by default
trunkline cluster update --encrypted

# Encrypt only the overlays that are created with -o encrypted
trunkline cluster update --encrypted=false",
    ),
    (
        "cluster rotate-key",
        r"
# Replace this host's WireGuard key
trunkline cluster rotate-key",
    ),
    (
        "cluster leave",
        r"
# Make this host standalone
trunkline cluster leave",
    ),
    (
        "cluster remove",
        r"
# Remove a host that has failed
trunkline cluster remove host3",
    ),
    (
        "cluster backup",
        r"
# Save the store and the keys to a new file
trunkline cluster backup /var/backups/trunkline-2026-12-29.json",
    ),
    (
        "cluster recover",
        r"
# Rebuild the store from this host's copy
trunkline cluster recover

# Rebuild it on a new machine
trunkline cluster recover --backup trunkline-2026-12-29.json",
    ),
    (
        "network create",
        r"
# Lease IP addresses from your LAN's DHCP server and enable DNS
trunkline network create -o parent=auto -o dhcp=true -o dns=true lan

# Allocate from a fixed range and let the host reach the containers
trunkline network create -o parent=auto -o host_access=true \
    --subnet 192.168.1.0/24 --gateway 192.168.1.1 \
    --ip-range 192.168.1.192/27 lan

# Use VLAN 20 on eth0
trunkline network create -o parent=auto.20 \
    --subnet 10.0.20.0/24 --gateway 10.0.20.1 iot

# Share the parent's MAC address, as Wi-Fi and many hypervisors require
trunkline network create -d ipvlan -o parent=wlan0 \
    --subnet 192.168.1.0/24 --ip-range 192.168.1.224/28 wifi

# Create an overlay network that spans the hosts in a cluster
trunkline network create -d overlay --subnet 10.5.0.0/24 backend",
    ),
    (
        "network ls",
        r"
# List overlay networks
trunkline network ls --filter driver=overlay

# Choose the columns
trunkline network ls --format 'table {{.Name}}\t{{.Parent}}'",
    ),
    (
        "network inspect",
        r"
# Show a network and its containers
trunkline network inspect lan

# Print only the subnets
trunkline network inspect --format '{{json .Subnets}}' lan",
    ),
    (
        "network update",
        r"
# Preview a wider range
trunkline network update --dry-run --ip-range 192.168.1.128/25 lan

# Move running containers to a new router, and lower their MTU
trunkline network update --gateway 192.168.1.254 -o mtu=1400 lan

# Enable DNS and host access
trunkline network update -o dns=true -o host_access=true lan

# Reserve an address for another device, and release one
trunkline network update --aux-address nas=192.168.1.200 \
    --aux-address-rm printer lan",
    ),
    (
        "network migrate",
        r"
# List the containers of Docker's network lan, and check its settings
trunkline network migrate --dry-run lan

# Move it to Trunkline's driver
trunkline network migrate lan",
    ),
    ("network rm", "trunkline network rm lan iot"),
    ("network prune", "trunkline network prune --force"),
    (
        "network connect",
        r"
# Add a second network to the container named web
trunkline network connect backend web

# Connect a network namespace with a static IP address
ip netns add blue
trunkline network connect --ip 10.5.0.10 backend /run/netns/blue",
    ),
    ("network disconnect", "trunkline network disconnect backend web"),
    (
        "run",
        r"
# Ping the router from a temporary container
trunkline run --rm --network lan ping -c 3 192.168.1.1

# Serve a directory in the background as an unprivileged user
trunkline run -d --name web --network lan --user nobody \
    --workdir /var/www python3 -m http.server 8000

# Publish an overlay container's port 8000 as port 8080 on this host
trunkline run -d --network backend -p 8080:8000 --user nobody \
    --workdir /var/www python3 -m http.server 8000",
    ),
    (
        "ps",
        r"
# List running and exited containers
trunkline ps --all

# Print the IDs of the containers on a network
trunkline ps --quiet --filter network=lan",
    ),
    ("exec", "trunkline exec web ip route"),
    ("logs", "trunkline logs --follow --tail 20 web"),
    ("stop", "trunkline stop --timeout 30 web"),
    ("rm", "trunkline rm --force web"),
    ("parent ls", "trunkline parent ls --filter name=eth"),
    (
        "endpoint ls",
        r"
# See which container has which IP address
trunkline endpoint ls --format 'table {{.Name}}\t{{.Addresses}}'

# List the containers of one network on one host
trunkline endpoint ls --filter network=backend --filter host=host2

# Find the containers in a subnet
trunkline endpoint ls --filter ip=192.168.1.224/27",
    ),
    (
        "endpoint update",
        r"
# Send the clients of a shared name to the other replicas
trunkline endpoint update --ready=false web1

# Bring the replica back
trunkline endpoint update --ready web1",
    ),
    (
        "address ls",
        r"
# Find the owner of an IP address
trunkline address ls 192.168.1.225

# List the host access addresses of all hosts
trunkline address ls --filter kind=host-access",
    ),
    (
        "policy apply",
        r"
# Show what a file would change, and then apply it
trunkline policy apply --dry-run -f policy.yaml
trunkline policy apply -f policy.yaml",
    ),
    ("policy ls", "trunkline policy ls --filter container=db"),
    ("policy inspect", "trunkline policy inspect db > db.yaml"),
    ("policy rm", "trunkline policy rm db web"),
    ("peers", "trunkline peers --check backend"),
    ("host ls", "trunkline host ls --filter status=failed"),
    ("host rm", "trunkline host rm host2"),
    (
        "store export",
        r"
# Back up the store while the daemon is running
trunkline store export backup.jsonl",
    ),
    (
        "store import",
        r"
# Restore the embedded store from a backup
systemctl stop trunkline.service 'trunkline*.socket'
trunkline store import --replace backup.jsonl
systemctl start trunkline

# Add this host's networks to an existing cluster
trunkline store import --merge --store etcd://192.168.1.5:2379 backup.jsonl",
    ),
    (
        "store promote",
        r"
# Go back to the old etcd after its replacement was lost
trunkline store promote --store etcd://192.168.1.5:2379",
    ),
    (
        "stats",
        r"
# Watch the containers on this host, busiest first
trunkline stats --sort rate

# Watch a container and all containers on a network, on any host
trunkline stats web lan

# Compare the traffic of the cluster's networks
trunkline stats --all-hosts --by network

# Measure for five seconds and print JSON
trunkline stats --no-stream --interval 5 --format json",
    ),
    (
        "events",
        r"
# Watch one network
trunkline events --filter network=lan

# Print the last hour's events as JSON and exit
trunkline events --since 1h --until now --format json",
    ),
    (
        "status",
        r"
# Show the whole cluster
trunkline status

# Expand one network on one host
trunkline status --host host2 --network backend

# Also show the store, the kernel modules and other details
trunkline status --verbose

# Print the summary and this host's problems for a script
trunkline status --format json",
    ),
    ("version", "trunkline version"),
    ("bug-report", "trunkline bug-report > report.md"),
    (
        "check",
        r"
# Check this host
trunkline check

# Also test the paths to other hosts that no overlay uses yet
trunkline check --peers",
    ),
    (
        "explain",
        r"
# Why does this URL not open on the LAN?
trunkline explain http://jellyfin.local

# Can the container web connect to port 5432 of the container db?
trunkline explain web db:5432

# Test DNS, routing and NAT on the way to the internet
trunkline explain web example.com:443

# Test a published port from another host
trunkline explain -v host2 host1:8080

# Test a UDP service, for a script
trunkline explain --format json web 192.168.1.1:53/udp",
    ),
    ("gc", "trunkline gc --dry-run"),
    (
        "install",
        r"
# Register the CNI plugin
trunkline install --cni

# Remove the Podman integration
trunkline install --podman --uninstall",
    ),
    ("completions", "trunkline completions bash > /etc/bash_completion.d/trunkline"),
];
