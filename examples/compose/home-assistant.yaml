# Home Assistant and a Matter server on the LAN, with discovery (mDNS and SSDP) and routes to Thread devices.
# Run `sudo trunkline setup` first, which creates the network.
services:
  homeassistant:
    image: ghcr.io/home-assistant/home-assistant:stable
    restart: unless-stopped
    hostname: homeassistant
    volumes:
      - config:/config
    networks: [lan]
    labels: [trunkline.port=8123] # Port 80 leads there. Apps and devices can still use 8123.

  matter:
    image: ghcr.io/matter-js/python-matter-server:stable
    restart: unless-stopped
    hostname: matter
    volumes:
      - matter:/data
    networks: [lan]

volumes:
  config:
  matter:

networks:
  lan: { external: true }
