job "app" {
  group "app" {
    volume "data" {
      type            = "csi"
      source          = "db"
      access_mode     = "single-node-writer"
      attachment_mode = "file-system"
    }
    task "app" {
      driver = "docker"
      config {
        image = "docker.io/library/busybox"
        args  = ["sleep", "1d"]
      }
      volume_mount {
        volume      = "data"
        destination = "/data"
      }
    }
  }
}
