# A web server on an overlay network. Run `docker compose up` on any number of hosts in a cluster: they share one
# network, on which `web` resolves to a replica and `tasks.web` to all of them.
services:
  web:
    image: busybox
    command: sh -c 'echo Hello from the overlay > /tmp/index.html && exec httpd -f -h /tmp'
    init: true
    networks: [app]
    dns: 169.254.53.53 # Trunkline's DNS server has this address on every network.

networks:
  app:
    name: app
    driver: trunkline-overlay
    ipam:
      driver: trunkline
