# An image with the daemon, the DNS server and the CNI plugin. Build it from the repository's root:
#
#     cargo xtask dist
#     docker build -f packaging/container/Dockerfile -t trunkline target/dist

FROM docker.io/library/debian:trixie-slim

# nftables         the firewall rules of overlays and network policies
# iptables         exceptions in the FORWARD chain of a host that drops forwarded packets
# tcpdump          the filters and text output of `trunkline capture`
# ca-certificates  TLS connections to a store without `store_ca`
#
# etcd and wireguard-go are left out, because they would stop whenever the daemon's container is replaced.
RUN apt-get update \
    && apt-get install -y --no-install-recommends nftables iptables tcpdump ca-certificates \
    && rm -rf /var/lib/apt/lists/*

# The daemon gives this user access to the socket on which it publishes DNS records.
RUN groupadd --system --gid 953 trunkline-dns \
    && useradd --system --uid 953 --gid 953 --shell /usr/sbin/nologin trunkline-dns \
    && install -d -o 953 -g 953 -m 0700 /var/lib/trunkline-dns

COPY trunkline /usr/bin/
COPY trunkline-cni /usr/lib/trunkline/

ENTRYPOINT ["trunkline"]
CMD ["daemon"]
