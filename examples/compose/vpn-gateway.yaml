# Sends all traffic of `app` through a WireGuard VPN. Put your provider's wg0.conf next to this file.
services:
  vpn:
    image: lscr.io/linuxserver/wireguard
    cap_add: [NET_ADMIN]
    sysctls:
      net.ipv4.ip_forward: 1
      net.ipv4.conf.all.src_valid_mark: 1
    volumes:
      - ./wg0.conf:/config/wg_confs/wg0.conf:ro,Z
    dns: 192.168.1.1 # Resolves only the name of the VPN server.
    entrypoint:
      - sh
      - -ec
      - |
        # The kill switch: forward only through the tunnel.
        iptables -P FORWARD DROP
        iptables -A FORWARD -o wg0 -j ACCEPT
        iptables -A FORWARD -i wg0 -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
        iptables -t nat -A POSTROUTING -o wg0 -j MASQUERADE
        iptables -t mangle -A FORWARD -p tcp --tcp-flags SYN,RST SYN -j TCPMSS --clamp-mss-to-pmtu
        # Pass DNS queries on to a server behind the tunnel.
        iptables -t nat -A PREROUTING -d 10.9.0.254 -p udp --dport 53 -j DNAT --to 9.9.9.9
        iptables -t nat -A PREROUTING -d 10.9.0.254 -p tcp --dport 53 -j DNAT --to 9.9.9.9
        # Only now does the gateway get a route to the internet, through your router.
        ip route add default via 192.168.1.1
        exec /init
    restart: unless-stopped
    networks:
      uplink: {}
      private: { ipv4_address: 10.9.0.254 }

  app:
    image: busybox
    command: sleep 86400
    init: true
    dns: 10.9.0.254
    restart: unless-stopped
    networks: [private]

networks:
  uplink:
    driver: trunkline-macvlan
    driver_opts: { parent: auto, dhcp: "true" }
    ipam: { driver: trunkline }
    internal: true # With a default route from the start, the gateway would forward before it has a kill switch.
  private:
    driver: trunkline-overlay
    driver_opts: { via: 10.9.0.254 }
    ipam:
      driver: trunkline
      config: [{ subnet: 10.9.0.0/24 }]
    internal: true
