# DESCRIPTION

*qbd-csi* is the driver *csi.qbd* for the Container Storage Interface (CSI). Kubernetes and Nomad
use it to create volumes and to mount them for their workloads. You normally install it with the
Helm chart, as the page _guide/kubernetes.md_ of the documentation describes.

A cluster needs one *controller*, which sends requests to the managers. Each host that runs
workloads needs one *node*, which runs as root and starts *qbd-attach*(8) for each volume. That
host must have joined the qbd cluster.

The driver keeps no state of its own, so you can restart it at any time. Mounted volumes stay
mounted. It logs each change and each failed call to stderr.

The controller of the Helm chart has two more tasks. It runs an NFS server in a pod for each file
system that several nodes write to. It also fences a dead node, and deletes its pods so that they
start on other nodes. The guide describes both.

# SOCKETS

The driver serves gRPC on a unix socket with the mode 0660. Every process that can open this socket
can use all volumes, so keep its directory private.

The driver creates the socket's directory if that is missing. It replaces a socket that an earlier
process has left behind, but it refuses to start while another process listens there.

With *--registration-socket*, the node registers itself with kubelet, and needs no sidecar for that.
If kubelet refuses the driver, the driver logs the reason and asks again every 3 seconds.

# SIGNALS

*SIGTERM*, *SIGINT*
	Accept no more calls, wait up to 20 seconds for running ones, remove the sockets and exit.
	The exit status is 1 if a call was still running. The orchestrator repeats such a call.

# ENVIRONMENT

*CSI_ENDPOINT*
	The socket to serve, like *--endpoint*. Nomad sets this variable.

# EXAMPLES

Run the controller. The directory has the files _ca-cert.pem_, _user_ and _password_. Create that
user with *qbd user add* _NAME_ *--csi*.
If the directory also has a file _manager-keys_, the controller sends its login only to a manager
whose *key_sha256* is a line of that file. A file _managers_ can replace the option *--managers*.
The controller reads these files for each request.

```
qbd-csi controller --endpoint unix:///run/qbd-csi/csi.sock \\
  --managers 192.0.2.11:7400,192.0.2.12:7400,192.0.2.13:7400 \\
  --credentials /etc/qbd/csi
```

Run the node, and register it with kubelet:

```
dir=/var/lib/kubelet
qbd-csi node --endpoint unix://$dir/plugins/csi.qbd/csi.sock \\
  --registration-socket $dir/plugins_registry/csi.qbd-reg.sock
```

# SEE ALSO

*qbd*(8), *qbd-attach*(8), *qbd-user*(8), *qbd-volume*(8)
