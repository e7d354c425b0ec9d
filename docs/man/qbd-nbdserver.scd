# DESCRIPTION

You do not start this daemon yourself. *qbd-cluster*(8) enables the unit
*qbd-nbdserver@*_HOST_*-frontend* on every host. It logs to the journal. On a storage host, it
accepts NBD clients on TCP port 10809, and other daemons on port 7402. On a client host, it opens no
port, and only forwards the requests from the sockets of *qbd-attach*(8).

A front end stores no data, and every front end serves every volume. The first one that gets a
client for a volume becomes the volume's *holder*. The others forward their clients' requests to it,
and take over when it fails.

A volume admits only storage hosts and the clients that *qbd volume allow* has named.

# EXPORT NAMES

_VOLUME_
	The volume. This name is refused while *qbd-attach*(8) has made the volume exclusive.

_VOLUME_*+ro*
	The volume, read-only.

_VOLUME_*@*_SNAPSHOT_
	A snapshot, read-only.

The page _reference/nbd.md_ of the documentation lists the other forms, and the features of the
server.

# SIGNALS

*SIGTERM*, *SIGINT*
	Answer the requests in flight, release the volumes, and stop. A second signal stops the
	daemon at once.

*SIGHUP*
	Read the TLS credentials again.

# FILES

_/etc/qbd/HOST-frontend.env_
	Further options, as *OPTIONS=*...

_/run/qbd_
	The directory for unix sockets. Members of the group qbd-clients may use them.

_/var/lib/qbd/nodes/HOST-frontend_
	The state directory, with the daemon's identity and address book.

# EXAMPLES

Serve many volumes with four threads, and also accept clients on a unix socket:

```
echo 'OPTIONS=--threads 4 --listen unix:/run/qbd/nbd.sock' \\
  >/etc/qbd/host-1-frontend.env
qbd host restart
```

Copy a snapshot to a file:

```
nbdcopy nbd://192.0.2.11/db@monday db.img
```

# SEE ALSO

*qbd*(8), *qbd-attach*(8), *qbd-manager*(8), *qbd-pki*(8), *qbd-replica*(8), *nbdcopy*(1)
