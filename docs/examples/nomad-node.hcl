job "qbd-node" {
  type = "system"
  group "node" {
    restart {
      mode     = "delay"
      interval = "1m"
    }
    task "node" {
      driver       = "docker"
      kill_timeout = "1h"
      config {
        image        = "registry.example.com/qbd:0.6.0-dev"
        command      = "qbd-csi"
        args         = ["node"]
        privileged   = true
        network_mode = "host"
        volumes      = ["/var/lib/qbd:/var/lib/qbd", "/run/qbd:/run/qbd"]
      }
      csi_plugin {
        id   = "qbd"
        type = "node"
      }
      resources {
        memory = 1024
      }
    }
  }
}
