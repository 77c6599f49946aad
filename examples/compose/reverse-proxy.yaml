# A reverse proxy with its own address on the LAN, in front of an application that only the proxy can reach.
# Run `sudo trunkline setup` first, which creates the network.
services:
  proxy:
    image: caddy
    command: caddy reverse-proxy --from :80 --to app:80
    restart: unless-stopped
    hostname: proxy
    networks:
      lan:
        aliases: [whoami] # Each alias is another .local name of the proxy.
      backend:

  app:
    image: traefik/whoami
    restart: unless-stopped
    networks: [backend, default] # The default network gives the application access to the internet.

networks:
  lan: { external: true }
  backend:
    internal: true # Keeps the proxy's default route on the LAN, so that its own connections come from its address.
