# DESCRIPTION

You do not start this daemon yourself. *qbd-cluster*(8) enables the unit
*qbd-manager@*_HOST_*-manager* on the first three storage hosts. It logs to the journal. It serves
the API on TCP port 7400, and accepts other daemons on port 7401.

One manager leads, and another takes over when it fails. The managers keep their records in the
*catalog*, which is replicated on the cluster's disks like a volume.

Every manager serves the web page, and a standby forwards API requests to the leader. The files of
*--web-certificate* and *--web-key* are read for each connection, so a renewal needs no restart.

A manager is not on the data path. While all managers are down, I/O, failover and resyncs go on.
Healing and schedules wait, and commands that change the cluster fail.

# SIGNALS

*SIGTERM*, *SIGINT*
	Stop the daemon.

*SIGHUP*
	Read the TLS credentials again.

# FILES

_/etc/qbd/HOST-manager.env_
	Further options, as *OPTIONS=*...

_/etc/qbd/backup.env_
	The credentials for the backups of *qbd-schedule*(8) in S3.

_/var/lib/qbd/ca_
	The cluster's certificate authority.

_/var/lib/qbd/nodes/HOST-manager_
	The state directory, with the daemon's identity and address book.

# EXAMPLES

Follow the log of this host's manager:

```
journalctl -fu 'qbd-manager@*'
```

Fetch the description of the API:

```
curl --cacert /var/lib/qbd/tls/ca-cert.pem \\
  https://192.0.2.11:7400/v1/openapi.json
```

# SEE ALSO

*qbd*(8), *qbd-cluster*(8), *qbd-nbdserver*(8), *qbd-replica*(8)
