# SPDX-License-Identifier: Apache-2.0
# docs/guide/kubernetes.md explains the installation. Only `image` is required.

# The image of qbd, with its tag or digest. tools/packaging/build-image builds it.
image: ""
# The names of Secrets for a private registry.
imagePullSecrets: []
# Further annotations for the pods of qbd and of the driver.
podAnnotations: {}
# The chart adapts itself to snapshot.storage.k8s.io/v1 and networking.gke.io/v1. A tool that only
# renders it, such as `helm template`, cannot find these APIs. List those that Kubernetes has.
installedApis: []

# These values apply if the chart runs qbd itself, which it does unless `managers` is set.
storage:
  # With false, every node stores data. With true, only the nodes with the label
  # node-restriction.kubernetes.io/qbd-storage=true do, and the others become client hosts.
  labeledNodesOnly: false
  # The directory for the data on each storage node, on ext4 or XFS. Never change it later.
  directory: /var/lib/qbd-data
  # A new cluster on the nodes of a managed pool (EKS, Karpenter, GKE or AKS) needs true. It accepts
  # that the provider may replace nodes faster than qbd copies their data, which loses volumes.
  acceptReplaceableNodes: false
  # The most data of each new node, such as 500G for 500 GiB. By default, a quarter of the
  # directory's file system stays free, so that kubelet evicts no pods.
  capacity: ""
  # Further options for new nodes. They are --class, --shards, --wal-size and --extent-size, as in
  # `qbd cluster join`. Write each with its value, such as --class=ssd.
  options: []
  # The most memory for the buffers and caches of each node's replica. 1G means 1 GiB.
  replicaMemory: 1G
  # Further variables for the storage pods, as in a container's `env`, such as https_proxy.
  env: []
  # Set no limits. All volumes of a node wait while its pod is throttled or killed.
  resources:
    requests: {cpu: 250m, memory: 1536Mi}

# For an outside cluster: the API addresses of all its managers, such as 192.0.2.11:7400.
managers: []
# For an outside cluster: the Secret in the release's namespace that has the keys ca-cert.pem, user
# and password. Create that user with `qbd user add NAME --csi`.
credentialsSecret: qbd-csi
# With true, the Secret also has manager-keys, and the controller logs in only at those managers.
# That is the default, unless you upgrade a release that does not check them.
checkManagerKeys: null

storageClass:
  create: true
  name: qbd
  # Whether claims that name no class get this one.
  default: false
  # Kubernetes does not let an upgrade change the next four values. Delete the class first, which
  # does not affect existing volumes.
  fsType: ext4
  reclaimPolicy: Delete
  # The keys are properties of `qbd volume`, such as class and iops-limit. The guide lists them
  # (docs/guide/kubernetes.md).
  parameters:
    replicas: 3  # Use 2 with two servers and a witness.
  # A name makes the class encrypt its volumes (docs/guide/kubernetes.md#encrypt-the-claims).
  # The key is the entry "key" of the Secret with this name in the namespace of each claim.
  encryptionSecret: ""
  # Without discard, the space of deleted files stays in use until you run fstrim.
  mountOptions: [discard]

snapshots:
  # Adds the snapshotter and a VolumeSnapshotClass, if Kubernetes has the snapshot CRDs.
  enabled: true
  # Also adds a VolumeGroupSnapshotClass. Kubernetes must have the group snapshot CRDs.
  groups: false
  className: qbd
  deletionPolicy: Delete

# With a target, every claim is backed up (docs/guide/kubernetes.md#back-up-every-claim). The
# Secrets are in the release's namespace. These values apply if the chart runs qbd itself.
backup:
  # Such as s3://bucket/qbd, or a directory in /mnt/backups.
  target: ""
  # Its entries become variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL.
  credentialsSecret: qbd-backup
  # Its entry `key` encrypts the backups. A target in S3 needs it, or noEncryption.
  keySecret: ""
  noEncryption: false
  # Its entry `ca.crt` has the authority of an S3 server with a private certificate.
  caSecret: ""
  # The pods see this directory of their node as /mnt/backups. Mount one share there on all nodes.
  nodeDirectory: ""
  # Templates as in `qbd config export`. The first is the default, and the others have names.
  schedule: {every: 1d, keep: 2, keep_backups: 14}
  otherSchedules: {}

monitoring:
  # Adds a Service, a ServiceMonitor and the alert rules for the Prometheus Operator.
  enabled: false
  # The labels by which your Prometheus selects them, such as `release: kube-prometheus-stack`.
  labels: {}

healthMonitor:
  # Adds the health monitor, which reports an unhealthy volume as an event of its claim. It is an
  # alpha feature of Kubernetes, and may read all pods.
  enabled: false

podFailover:
  # Fences a dead node, and deletes its pods so that they start on other nodes
  # (docs/guide/kubernetes-nodes.md#handle-a-dead-node).
  # The controller may then read and delete all pods.
  enabled: true

controller:
  nodeSelector: {}
  # These are added to the tolerations that move the pod away from a dead node.
  tolerations: []
  resources:
    requests: {cpu: 10m, memory: 32Mi}

node:
  # The --root-dir of kubelet. It must not be a symbolic link.
  kubeletDir: /var/lib/kubelet
  # The directory with the host's identity on each node.
  qbdDir: /var/lib/qbd
  # The scheduler puts at most this many volumes on a node.
  maxVolumes: 500
  # These select the nodes that can use volumes, which by default are all. With an outside cluster,
  # each of them must have joined it.
  nodeSelector: {}
  affinity: {}
  tolerations:
    - operator: Exists
  # Set no memory limit. If the host has no device service, the pod runs one process for each
  # volume, and a device cannot reconnect while that process is dead.
  resources:
    requests: {cpu: 10m, memory: 128Mi}

# The NFS servers of ReadWriteMany claims. They run on nodes that have the node plugin. A change of
# these values restarts them.
shares:
  nodeSelector: {}
  tolerations: []
  resources:
    requests: {cpu: 10m, memory: 128Mi}

# Check templates/rbac.yaml against the release notes of a sidecar before you change its version.
sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.12.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
  healthMonitor: registry.k8s.io/sig-storage/csi-external-health-monitor-controller:v0.18.0
  resources:
    requests: {cpu: 10m, memory: 32Mi}
