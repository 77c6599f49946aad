# A web server on an overlay network. Containers on any host can reach it as web.app.internal.
# First create the network as described in docs/getting-started/two-hosts.md.
services:
  web:
    image: busybox
    command: sh -c 'echo Hello from the overlay > /tmp/index.html && exec httpd -f -h /tmp'
    init: true
    networks: [app]
    dns: 10.10.0.1 # Trunkline's DNS server listens on the overlay's gateway address.

networks:
  app:
    external: true
