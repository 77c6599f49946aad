# A web server that gets its IP address from your LAN's DHCP server.
services:
  web:
    image: busybox
    command: sh -c 'echo Hello from the LAN > /tmp/index.html && exec httpd -f -h /tmp'
    init: true
    networks:
      lan:
        # A fixed MAC address keeps the IP address stable and lets you reserve it on your router.
        mac_address: "02:00:00:00:00:80"

networks:
  lan:
    driver: trunkline-macvlan
    driver_opts:
      parent: eth0
      dhcp: "true"
    ipam:
      driver: "null" # Stops Docker from assigning addresses. The quotes are required.
