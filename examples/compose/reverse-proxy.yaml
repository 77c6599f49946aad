# A reverse proxy with its own address on the LAN, in front of two applications that only the proxy can reach.
# Run `sudo trunkline setup` first, which creates the network.
services:
  proxy:
    image: caddy
    restart: unless-stopped
    hostname: proxy
    configs: [{ source: caddyfile, target: /etc/caddy/Caddyfile }]
    networks:
      lan:
        aliases: [whoami, notes] # Each alias is another .local name of the proxy.
      backend:

  app:
    image: traefik/whoami
    restart: unless-stopped
    networks: [backend, default] # The default network gives the application access to the internet.

  memos:
    image: neosmemo/memos:stable
    restart: unless-stopped
    volumes: [memos:/var/opt/memos]
    networks: [backend, default]

configs:
  caddyfile:
    content: |
      http://whoami.local {
        reverse_proxy app:80
      }
      http://notes.local {
        reverse_proxy memos:5230
      }

volumes:
  memos:

networks:
  lan: { external: true }
  backend:
    internal: true # Keeps the proxy's default route on the LAN, so that its own connections come from its address.
