# Home Assistant and a Matter server on the LAN, with discovery (mDNS and SSDP) and routes to Thread devices.
# Create the network first: see docs/recipes/lan.md.
services:
  homeassistant:
    image: ghcr.io/home-assistant/home-assistant:stable
    restart: unless-stopped
    hostname: homeassistant
    volumes:
      - config:/config
    networks: [lan]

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
