# Two web servers and a client that finds them by name, on the overlay in app.conflist. See docs/guides/nomad.md.
job "shop" {
  group "web" {
    count = 2

    spread {
      attribute = "${node.unique.id}"
    }

    network {
      mode = "cni/app"

      # Publishes port 80 on a dynamic port of the node.
      port "http" {
        to = 80
      }
    }

    # Registers the overlay address. Consul's agent reaches it because the network has host access.
    service {
      name         = "shop-web"
      port         = 80
      address_mode = "alloc"

      check {
        type         = "http"
        path         = "/"
        address_mode = "alloc"
        interval     = "5s"
        timeout      = "3s"
      }
    }

    task "web" {
      driver = "docker"

      config {
        image = "busybox:1.37"
        init  = true
        args  = ["sh", "-c", "echo Hello from $NOMAD_NAMESPACE >/tmp/index.html && exec httpd -f -h /tmp"]
      }
    }
  }

  group "client" {
    network {
      mode = "cni/app"
    }

    task "client" {
      driver = "docker"

      config {
        image = "busybox:1.37"
        init  = true
        args  = ["sh", "-c", "while sleep 5; do wget -qO- http://web.shop.app.internal; done"]
      }
    }
  }
}
