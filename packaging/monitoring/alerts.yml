# Prometheus alert rules for Trunkline. They expect the scrape job to be named "trunkline".
# See operations/monitoring.md in the user guide.

groups:
  - name: trunkline-cluster
    rules:
      - alert: TrunklineDaemonDown
        expr: up{job="trunkline"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The Trunkline daemon on {{ $labels.instance }} does not respond
          description: >-
            The daemon or its host is down, or cannot be reached. Without the daemon, new containers cannot start and
            DHCP leases are not renewed.

      - alert: TrunklineStoreUnavailable
        expr: trunkline_store_state{state!="reachable"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The store is {{ $labels.state }} for {{ $labels.instance }}
          description: Networks cannot be changed, and new containers may fail to start. Run `trunkline status`.

      - alert: TrunklineStoreWritesFailing
        expr: rate(trunkline_store_failures_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes to the store are failing on {{ $labels.instance }}
          description: Run `journalctl -u trunkline` to see the errors.

      - alert: TrunklineStoreRestored
        expr: max by (job) (changes(trunkline_store_epoch[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: The store was restored from a backup
          description: Changes since the backup may be lost. Run `trunkline check` on each host.

      - alert: TrunklineHostDown
        expr: max by (job) (trunkline_hosts{state=~"unknown|failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A host in the cluster is down
          description: Run `trunkline host ls` to see which one.

      - alert: TrunklineAttachFailures
        expr: increase(trunkline_attach_failures_total[10m]) > 3
        labels: {severity: warning}
        annotations:
          summary: Containers are failing to attach or detach on {{ $labels.instance }}
          description: Run `journalctl -u trunkline` to see the errors.

  - name: trunkline-services
    rules:
      - alert: TrunklineServiceFailed
        expr: sum without (state) (trunkline_services{state=~"restarting|unhealthy|exited|problem"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A service on {{ $labels.instance }} has failed
          description: Run `trunkline status` and `trunkline check` on the host to see which one, and why.

  - name: trunkline-connectivity
    rules:
      - alert: TrunklineInterfaceDown
        expr: trunkline_findings{code=~"parent_missing|parent_down|parent_no_carrier|underlay_down"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A parent or underlay interface on {{ $labels.instance }} is unusable ({{ $labels.code }})
          description: Its containers cannot reach other machines. Run `trunkline check` on the host.

      - alert: TrunklineTunnelBroken
        expr: >-
          trunkline_findings{code=~"vxlan_blocked|path_mtu_too_small|wireguard_peer_unreachable|nat_blocks_tunnel"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Overlay traffic from {{ $labels.instance }} does not reach another host ({{ $labels.code }})
          description: Run `trunkline check --peers` on the host.

      - alert: TrunklineMacAddressFiltered
        expr: trunkline_findings{code="mac_address_filtered"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The switch drops frames from containers on {{ $labels.instance }}
          description: Allow additional MAC addresses on the port, or use ipvlan.

      - alert: TrunklinePacketDrops
        expr: |
          rate(trunkline_network_drops_total[5m]) > 10
            and rate(trunkline_network_drops_total[5m]) > 0.01 * rate(trunkline_network_packets_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Containers on {{ $labels.network }} on {{ $labels.instance }} drop more than 1% of their packets
          description: Run `trunkline stats --sort drops` on the host.

      - alert: TrunklineInterfaceErrors
        expr: rate(trunkline_parent_errors_total[5m]) > 0.001 * rate(trunkline_parent_packets_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Interface {{ $labels.parent }} on {{ $labels.instance }} has errors
          description: More than 0.1% of its packets are affected. Check the cable and the switch port.

      - alert: TrunklineTunnelErrors
        expr: rate(trunkline_tunnel_errors_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A {{ $labels.kind }} tunnel on {{ $labels.instance }} has errors
          description: The usual cause is a missing route. Run `trunkline check --peers` on the host.

  - name: trunkline-addresses
    rules:
      - alert: TrunklinePoolLow
        expr: trunkline_pool_available_addresses > 0 < 0.1 * trunkline_pool_size_addresses
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Less than 10% of {{ $labels.subnet }} on {{ $labels.network }} is free
          description: Widen the IP range with `trunkline network update`.

      - alert: TrunklinePoolExhausted
        expr: sum without (subnet) (trunkline_pool_available_addresses{subnet!~".*:.*"}) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Network {{ $labels.network }} has no free IPv4 addresses
          description: New containers cannot start. Widen the IP range with `trunkline network update`.

      - alert: TrunklineAddressConflict
        expr: trunkline_findings{code="address_conflict"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Another device uses the IP address of a container on {{ $labels.instance }}
          description: Run `trunkline check` on the host to see its MAC address.

      - alert: TrunklineDhcpServerUnreachable
        expr: trunkline_findings{code="dhcp_server_unreachable"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A DHCP server does not respond to {{ $labels.instance }}
          description: New containers cannot start, and running ones keep their addresses until their leases expire.

      - alert: TrunklineDhcpRenewalOverdue
        expr: trunkline_dhcp_leases{state="renewing"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: DHCP leases on {{ $labels.network }} on {{ $labels.instance }} are not being renewed
          description: Check the DHCP server before the leases expire.

      - alert: TrunklineDhcpLeaseExpired
        expr: trunkline_dhcp_leases{state="expired"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: DHCP leases on {{ $labels.network }} on {{ $labels.instance }} have expired
          description: The server may give these addresses to other devices. Run `trunkline check` on the host.

  - name: trunkline-dns
    rules:
      - alert: TrunklineDnsServerDown
        expr: trunkline_dns_up == 0 and trunkline_dns_listeners > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The DNS server on {{ $labels.instance }} is not running
          description: Containers cannot resolve names. Run `systemctl status trunkline-dns` on the host.

      - alert: TrunklineDnsUpstreamUnreachable
        expr: trunkline_findings{code="dns_upstream_unreachable"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: An upstream DNS server does not respond to {{ $labels.instance }}
          description: Run `trunkline check` on the host to see which one.

      - alert: TrunklineDnsFailures
        expr: |
          sum without (outcome) (rate(trunkline_dns_queries_total{source="upstream", outcome="failure"}[5m])) > 0.1
            > 0.05 * sum without (outcome) (rate(trunkline_dns_queries_total{source="upstream"}[5m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 5% of forwarded DNS queries fail on {{ $labels.instance }}
          description: Check the upstream servers in the host's /etc/resolv.conf.

  - name: trunkline-other
    rules:
      - alert: TrunklineFinding
        expr: |
          trunkline_findings{
            code!~"parent_missing|parent_down|parent_no_carrier|underlay_down",
            code!~"vxlan_blocked|path_mtu_too_small|wireguard_peer_unreachable|nat_blocks_tunnel",
            code!~"mac_address_filtered|address_conflict|dns_upstream_unreachable|dns_not_running",
            code!~"dhcp_server_unreachable|dhcp_lease_expired|host_unreachable|host_daemon_unreachable",
            code!~"store_unreachable|store_full|store_recovering|store_stale"
          } > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Trunkline reports {{ $labels.code }} on {{ $labels.instance }}
          description: Run `trunkline check` on the host for the details and the fix.

      - alert: TrunklineMetricsOmitted
        expr: trunkline_metrics_omitted > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has too many objects of kind {{ $labels.kind }} for its metrics"
          description: The newest ones have no series, so other alerts do not cover them.
