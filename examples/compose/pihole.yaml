# Pi-hole with its own address on the LAN, so that it sees each client and the host's ports 53 and 80 stay free.
# Run `sudo trunkline setup` first, which creates the network.
services:
  pihole:
    image: pihole/pihole
    restart: unless-stopped
    hostname: pihole
    dns: 192.168.1.1 # For downloading blocklists before Pi-hole itself answers.
    volumes:
      - settings:/etc/pihole
    networks:
      lan:
        ipv4_address: 192.168.1.53 # Outside your router's DHCP pool.

volumes:
  settings:

networks:
  lan: { external: true }
