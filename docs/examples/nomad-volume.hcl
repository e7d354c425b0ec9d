type         = "csi"
plugin_id    = "qbd"
id           = "db"
name         = "db"
capacity_min = "10GiB"
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}
parameters {
  replicas = "3"
}
