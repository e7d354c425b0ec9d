job "qbd-controller" {
  constraint {
    attribute = "${meta.qbd_login}"
    value     = "true"
  }
  group "controller" {
    task "controller" {
      driver = "raw_exec"
      config {
        command = "/usr/bin/qbd-csi"
        args = [
          "controller",
          "--managers=192.0.2.11:7400,192.0.2.12:7400,192.0.2.13:7400",
          "--credentials=/etc/qbd/csi",
        ]
      }
      csi_plugin {
        id   = "qbd"
        type = "controller"
      }
    }
  }
}
