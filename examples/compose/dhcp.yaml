# A web server that gets its IP address from your LAN's DHCP server.
services:
  web:
    image: busybox
    command: sh -c 'echo Hello from the LAN > /tmp/index.html && exec httpd -f -h /tmp'
    init: true
    networks: [lan]

networks:
  lan:
    driver: trunkline-macvlan
    driver_opts:
      parent: auto
      dhcp: "true"
      host_access: "true"
    ipam:
      driver: trunkline
