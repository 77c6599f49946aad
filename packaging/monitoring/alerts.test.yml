# Unit tests for alerts.yml: promtool test rules alerts.test.yml
#
# In each test, the alert must fire for the instance "bad", and not for the similar instance "good".

rule_files: [alerts.yml]

tests:
  - name: TrunklineDaemonDown
    interval: 1m
    input_series:
      - series: up{job="trunkline",instance="bad"}
        values: 0x30
      - series: up{job="trunkline",instance="good"}
        values: 1x30
    alert_rule_test:
      - {alertname: TrunklineDaemonDown, eval_time: 0m}
      - alertname: TrunklineDaemonDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad}
            exp_annotations:
              summary: The Trunkline daemon on bad does not respond
              description: >-
                The daemon or its host is down, or cannot be reached. Without the daemon, new containers cannot start
                and DHCP leases are not renewed.

  - name: TrunklineStoreUnavailable
    interval: 1m
    input_series:
      - series: trunkline_store_state{job="trunkline",instance="bad",state="full"}
        values: 1x30
      - series: trunkline_store_state{job="trunkline",instance="bad",state="reachable"}
        values: 0x30
      - series: trunkline_store_state{job="trunkline",instance="good",state="full"}
        values: 0x30
      - series: trunkline_store_state{job="trunkline",instance="good",state="reachable"}
        values: 1x30
    alert_rule_test:
      - {alertname: TrunklineStoreUnavailable, eval_time: 0m}
      - alertname: TrunklineStoreUnavailable
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad, state: full}
            exp_annotations:
              summary: The store is full for bad
              description: Networks cannot be changed, and new containers may fail to start. Run `trunkline status`.

  - name: TrunklineStoreWritesFailing
    interval: 1m
    input_series:
      - series: trunkline_store_failures_total{job="trunkline",instance="bad"}
        values: 0+1x30
      - series: trunkline_store_failures_total{job="trunkline",instance="good"}
        values: 3x30
    alert_rule_test:
      - {alertname: TrunklineStoreWritesFailing, eval_time: 0m}
      - alertname: TrunklineStoreWritesFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad}
            exp_annotations:
              summary: Writes to the store are failing on bad
              description: Run `journalctl -u trunkline` to see the errors.

  - name: TrunklineStoreRestored
    interval: 1m
    input_series:
      - series: trunkline_store_epoch{job="trunkline",instance="bad"}
        values: 1 2x29
      - series: trunkline_store_epoch{job="other",instance="good"}
        values: 2x30
    alert_rule_test:
      - {alertname: TrunklineStoreRestored, eval_time: 0m}
      - alertname: TrunklineStoreRestored
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline}
            exp_annotations:
              summary: The store was restored from a backup
              description: Changes since the backup may be lost. Run `trunkline check` on each host.

  - name: TrunklineHostDown
    interval: 1m
    input_series:
      - series: trunkline_hosts{job="trunkline",instance="bad",state="failed"}
        values: 1x30
      - series: trunkline_hosts{job="trunkline",instance="bad",state="alive"}
        values: 2x30
      - series: trunkline_hosts{job="other",instance="good",state="stopped"}
        values: 1x30
      - series: trunkline_hosts{job="other",instance="good",state="failed"}
        values: 0x30
      - series: trunkline_hosts{job="other",instance="good",state="alive"}
        values: 3x30
    alert_rule_test:
      - {alertname: TrunklineHostDown, eval_time: 0m}
      - alertname: TrunklineHostDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline}
            exp_annotations:
              summary: A host in the cluster is down
              description: Run `trunkline host ls` to see which one.

  - name: TrunklineAttachFailures
    interval: 1m
    input_series:
      - series: trunkline_attach_failures_total{job="trunkline",instance="bad"}
        values: 0+1x30
      - series: trunkline_attach_failures_total{job="trunkline",instance="good"}
        values: 0x24 1x5
    alert_rule_test:
      - {alertname: TrunklineAttachFailures, eval_time: 0m}
      - alertname: TrunklineAttachFailures
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad}
            exp_annotations:
              summary: Containers are failing to attach or detach on bad
              description: Run `journalctl -u trunkline` to see the errors.

  - name: TrunklineServiceFailed
    interval: 1m
    input_series:
      # The service on "bad" changes from one failed state to another, and the one on "good" has only just failed.
      - series: trunkline_services{job="trunkline",instance="bad",state="restarting"}
        values: 1x27 0x2
      - series: trunkline_services{job="trunkline",instance="bad",state="unhealthy"}
        values: 0x27 1x2
      - series: trunkline_services{job="trunkline",instance="good",state="restarting"}
        values: 0x27 1x2
      - series: trunkline_services{job="trunkline",instance="good",state="stopped"}
        values: 1x30
      - series: trunkline_services{job="trunkline",instance="good",state="paused"}
        values: 1x30
      - series: trunkline_services{job="trunkline",instance="good",state="running"}
        values: 3x30
    alert_rule_test:
      - {alertname: TrunklineServiceFailed, eval_time: 0m}
      - alertname: TrunklineServiceFailed
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad}
            exp_annotations:
              summary: A service on bad has failed
              description: Run `trunkline status` and `trunkline check` on the host to see which one, and why.

  - name: TrunklineInterfaceDown
    interval: 1m
    input_series:
      - series: trunkline_findings{job="trunkline",instance="bad",code="parent_no_carrier"}
        values: 1x30
      - series: trunkline_findings{job="trunkline",instance="good",code="parent_no_carrier"}
        values: 0x30
    alert_rule_test:
      - {alertname: TrunklineInterfaceDown, eval_time: 0m}
      - alertname: TrunklineInterfaceDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad, code: parent_no_carrier}
            exp_annotations:
              summary: A parent or underlay interface on bad is unusable (parent_no_carrier)
              description: Its containers cannot reach other machines. Run `trunkline check` on the host.

  - name: TrunklineTunnelBroken
    interval: 1m
    input_series:
      - series: trunkline_findings{job="trunkline",instance="bad",code="vxlan_blocked"}
        values: 1x30
      - series: trunkline_findings{job="trunkline",instance="good",code="vxlan_blocked"}
        values: 0x30
    alert_rule_test:
      - {alertname: TrunklineTunnelBroken, eval_time: 0m}
      - alertname: TrunklineTunnelBroken
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad, code: vxlan_blocked}
            exp_annotations:
              summary: Overlay traffic from bad does not reach another host (vxlan_blocked)
              description: Run `trunkline check --peers` on the host.

  - name: TrunklineMacAddressFiltered
    interval: 1m
    input_series:
      - series: trunkline_findings{job="trunkline",instance="bad",code="mac_address_filtered"}
        values: 1x30
      - series: trunkline_findings{job="trunkline",instance="good",code="mac_address_filtered"}
        values: 0x30
    alert_rule_test:
      - {alertname: TrunklineMacAddressFiltered, eval_time: 0m}
      - alertname: TrunklineMacAddressFiltered
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad, code: mac_address_filtered}
            exp_annotations:
              summary: The switch drops frames from containers on bad
              description: Allow additional MAC addresses on the port, or use ipvlan.

  - name: TrunklinePacketDrops
    interval: 1m
    input_series:
      - series: trunkline_network_drops_total{job="trunkline",instance="bad",network="lan"}
        values: 0+1200x30
      - series: trunkline_network_packets_total{job="trunkline",instance="bad",network="lan"}
        values: 0+60000x30
      - series: trunkline_network_drops_total{job="trunkline",instance="good",network="lan"}
        values: 0+1200x30
      - series: trunkline_network_packets_total{job="trunkline",instance="good",network="lan"}
        values: 0+600000x30
    alert_rule_test:
      - {alertname: TrunklinePacketDrops, eval_time: 0m}
      - alertname: TrunklinePacketDrops
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, network: lan}
            exp_annotations:
              summary: Containers on lan on bad drop more than 1% of their packets
              description: Run `trunkline stats --sort drops` on the host.

  - name: TrunklineInterfaceErrors
    interval: 1m
    input_series:
      - series: trunkline_parent_errors_total{job="trunkline",instance="bad",parent="eth0"}
        values: 0+600x30
      - series: trunkline_parent_packets_total{job="trunkline",instance="bad",parent="eth0"}
        values: 0+60000x30
      - series: trunkline_parent_errors_total{job="trunkline",instance="good",parent="eth0"}
        values: 0+1x30
      - series: trunkline_parent_packets_total{job="trunkline",instance="good",parent="eth0"}
        values: 0+60000x30
    alert_rule_test:
      - {alertname: TrunklineInterfaceErrors, eval_time: 0m}
      - alertname: TrunklineInterfaceErrors
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, parent: eth0}
            exp_annotations:
              summary: Interface eth0 on bad has errors
              description: More than 0.1% of its packets are affected. Check the cable and the switch port.

  - name: TrunklineTunnelErrors
    interval: 1m
    input_series:
      - series: trunkline_tunnel_errors_total{job="trunkline",instance="bad",kind="vxlan"}
        values: 0+120x30
      - series: trunkline_tunnel_errors_total{job="trunkline",instance="good",kind="vxlan"}
        values: 0+6x30
    alert_rule_test:
      - {alertname: TrunklineTunnelErrors, eval_time: 0m}
      - alertname: TrunklineTunnelErrors
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, kind: vxlan}
            exp_annotations:
              summary: A vxlan tunnel on bad has errors
              description: The usual cause is a missing route. Run `trunkline check --peers` on the host.

  - name: TrunklinePoolLow
    interval: 1m
    input_series:
      - series: trunkline_pool_available_addresses{job="trunkline",instance="bad",network="lan",subnet="10.0.0.0/24"}
        values: 25x30
      - series: trunkline_pool_size_addresses{job="trunkline",instance="bad",network="lan",subnet="10.0.0.0/24"}
        values: 256x30
      - series: trunkline_pool_available_addresses{job="trunkline",instance="good",network="lan",subnet="10.0.0.0/24"}
        values: 0x30
      - series: trunkline_pool_size_addresses{job="trunkline",instance="good",network="lan",subnet="10.0.0.0/24"}
        values: 256x30
    alert_rule_test:
      - {alertname: TrunklinePoolLow, eval_time: 0m}
      - alertname: TrunklinePoolLow
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, network: lan, subnet: 10.0.0.0/24}
            exp_annotations:
              summary: Less than 10% of 10.0.0.0/24 on lan is free
              description: Widen the IP range with `trunkline network update`.

  - name: TrunklinePoolExhausted
    interval: 1m
    input_series:
      - series: trunkline_pool_available_addresses{job="trunkline",instance="bad",network="lan",subnet="10.0.0.0/24"}
        values: 0x30
      - series: trunkline_pool_available_addresses{job="trunkline",instance="bad",network="lan",subnet="10.0.1.0/24"}
        values: 0x30
      - series: trunkline_pool_available_addresses{job="trunkline",instance="bad",network="lan",subnet="fd00::/64"}
        values: 1000x30
      - series: trunkline_pool_available_addresses{job="trunkline",instance="good",network="lan",subnet="10.0.0.0/24"}
        values: 0x30
      - series: trunkline_pool_available_addresses{job="trunkline",instance="good",network="lan",subnet="10.0.1.0/24"}
        values: 9x30
      - series: trunkline_pool_available_addresses{job="trunkline",instance="good",network="lan",subnet="fd00::/64"}
        values: 1000x30
    alert_rule_test:
      - {alertname: TrunklinePoolExhausted, eval_time: 0m}
      - alertname: TrunklinePoolExhausted
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad, network: lan}
            exp_annotations:
              summary: Network lan has no free IPv4 addresses
              description: New containers cannot start. Widen the IP range with `trunkline network update`.

  - name: TrunklineAddressConflict
    interval: 1m
    input_series:
      - series: trunkline_findings{job="trunkline",instance="bad",code="address_conflict"}
        values: 1x30
      - series: trunkline_findings{job="trunkline",instance="good",code="address_conflict"}
        values: 0x30
    alert_rule_test:
      - {alertname: TrunklineAddressConflict, eval_time: 0m}
      - alertname: TrunklineAddressConflict
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad, code: address_conflict}
            exp_annotations:
              summary: Another device uses the IP address of a container on bad
              description: Run `trunkline check` on the host to see its MAC address.

  - name: TrunklineDhcpServerUnreachable
    interval: 1m
    input_series:
      - series: trunkline_findings{job="trunkline",instance="bad",code="dhcp_server_unreachable"}
        values: 1x30
      - series: trunkline_findings{job="trunkline",instance="good",code="dhcp_server_unreachable"}
        values: 0x30
    alert_rule_test:
      - {alertname: TrunklineDhcpServerUnreachable, eval_time: 0m}
      - alertname: TrunklineDhcpServerUnreachable
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, code: dhcp_server_unreachable}
            exp_annotations:
              summary: A DHCP server does not respond to bad
              description: New containers cannot start, and running ones keep their addresses until their leases expire.

  - name: TrunklineDhcpRenewalOverdue
    interval: 1m
    input_series:
      - series: trunkline_dhcp_leases{job="trunkline",instance="bad",network="lan",state="renewing"}
        values: 2x30
      - series: trunkline_dhcp_leases{job="trunkline",instance="bad",network="lan",state="bound"}
        values: 0x30
      - series: trunkline_dhcp_leases{job="trunkline",instance="good",network="lan",state="renewing"}
        values: 0x30
      - series: trunkline_dhcp_leases{job="trunkline",instance="good",network="lan",state="bound"}
        values: 2x30
    alert_rule_test:
      - {alertname: TrunklineDhcpRenewalOverdue, eval_time: 0m}
      - alertname: TrunklineDhcpRenewalOverdue
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, network: lan, state: renewing}
            exp_annotations:
              summary: DHCP leases on lan on bad are not being renewed
              description: Check the DHCP server before the leases expire.

  - name: TrunklineDhcpLeaseExpired
    interval: 1m
    input_series:
      - series: trunkline_dhcp_leases{job="trunkline",instance="bad",network="lan",state="expired"}
        values: 1x30
      - series: trunkline_dhcp_leases{job="trunkline",instance="good",network="lan",state="expired"}
        values: 0x30
    alert_rule_test:
      - {alertname: TrunklineDhcpLeaseExpired, eval_time: 0m}
      - alertname: TrunklineDhcpLeaseExpired
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad, network: lan, state: expired}
            exp_annotations:
              summary: DHCP leases on lan on bad have expired
              description: The server may give these addresses to other devices. Run `trunkline check` on the host.

  - name: TrunklineDnsServerDown
    interval: 1m
    input_series:
      - series: trunkline_dns_up{job="trunkline",instance="bad"}
        values: 0x30
      - series: trunkline_dns_listeners{job="trunkline",instance="bad"}
        values: 1x30
      - series: trunkline_dns_up{job="trunkline",instance="good"}
        values: 0x30
      - series: trunkline_dns_listeners{job="trunkline",instance="good"}
        values: 0x30
    alert_rule_test:
      - {alertname: TrunklineDnsServerDown, eval_time: 0m}
      - alertname: TrunklineDnsServerDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: trunkline, instance: bad}
            exp_annotations:
              summary: The DNS server on bad is not running
              description: Containers cannot resolve names. Run `systemctl status trunkline-dns` on the host.

  - name: TrunklineDnsUpstreamUnreachable
    interval: 1m
    input_series:
      - series: trunkline_findings{job="trunkline",instance="bad",code="dns_upstream_unreachable"}
        values: 1x30
      - series: trunkline_findings{job="trunkline",instance="good",code="dns_upstream_unreachable"}
        values: 0x30
    alert_rule_test:
      - {alertname: TrunklineDnsUpstreamUnreachable, eval_time: 0m}
      - alertname: TrunklineDnsUpstreamUnreachable
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, code: dns_upstream_unreachable}
            exp_annotations:
              summary: An upstream DNS server does not respond to bad
              description: Run `trunkline check` on the host to see which one.

  - name: TrunklineDnsFailures
    interval: 1m
    input_series:
      - series: trunkline_dns_queries_total{job="trunkline",instance="bad",source="upstream",outcome="failure"}
        values: 0+60x30
      - series: trunkline_dns_queries_total{job="trunkline",instance="bad",source="upstream",outcome="answer"}
        values: 0+600x30
      - series: trunkline_dns_queries_total{job="trunkline",instance="good",source="upstream",outcome="failure"}
        values: 0+60x30
      - series: trunkline_dns_queries_total{job="trunkline",instance="good",source="upstream",outcome="answer"}
        values: 0+6000x30
    alert_rule_test:
      - {alertname: TrunklineDnsFailures, eval_time: 0m}
      - alertname: TrunklineDnsFailures
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, source: upstream}
            exp_annotations:
              summary: More than 5% of forwarded DNS queries fail on bad
              description: Check the upstream servers in the host's /etc/resolv.conf.

  - name: TrunklineFinding
    interval: 1m
    input_series:
      - series: trunkline_findings{job="trunkline",instance="bad",code="egress_blocked"}
        values: 1x30
      - series: trunkline_findings{job="trunkline",instance="bad",code="parent_down"}
        values: 1x30
      - series: trunkline_findings{job="trunkline",instance="good",code="egress_blocked"}
        values: 0x30
      - series: trunkline_findings{job="trunkline",instance="good",code="parent_down"}
        values: 1x30
    alert_rule_test:
      - {alertname: TrunklineFinding, eval_time: 0m}
      - alertname: TrunklineFinding
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: trunkline, instance: bad, code: egress_blocked}
            exp_annotations:
              summary: Trunkline reports egress_blocked on bad
              description: Run `trunkline check` on the host for the details and the fix.

  - name: TrunklineMetricsOmitted
    interval: 1m
    input_series:
      - series: trunkline_metrics_omitted{job="trunkline",instance="bad",kind="network"}
        values: 5x90
      - series: trunkline_metrics_omitted{job="trunkline",instance="good",kind="network"}
        values: 0x90
    alert_rule_test:
      - {alertname: TrunklineMetricsOmitted, eval_time: 0m}
      - alertname: TrunklineMetricsOmitted
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: info, job: trunkline, instance: bad, kind: network}
            exp_annotations:
              summary: bad has too many objects of kind network for its metrics
              description: The newest ones have no series, so other alerts do not cover them.
