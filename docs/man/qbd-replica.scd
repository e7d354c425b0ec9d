# DESCRIPTION

You do not start this daemon or format its disk yourself. *qbd-cluster*(8) and *qbd-disk*(8) do
both, and enable the unit *qbd-replica@*_HOST_*-disk*_N_. It logs to the journal. The replicas of a
host listen on the TCP ports from 7410 up.

The replica makes each write durable in its write-ahead log before it acknowledges the write. It
verifies a checksum for every block that it reads, and repairs a damaged block from its peers.

*Never copy a disk's directory, and never restore it from a backup or an image.* Such a disk has
forgotten writes that it acknowledged.

# SIGNALS

*SIGTERM*, *SIGINT*
	Stop the daemon. No acknowledged write is lost, however the daemon ends.

*SIGHUP*
	Read the TLS credentials again.

# FILES

_/etc/qbd/HOST-diskN.env_
	Further options, as *OPTIONS=*...

_/var/lib/qbd/nodes/HOST-diskN_
	The state directory, with the daemon's identity and address book.

# EXAMPLES

Let a disk cache more of its block map:

```
echo 'OPTIONS=--map-cache 2G --memory 4G' >/etc/qbd/host-1-disk1.env
qbd host restart
```

Follow its log:

```
journalctl -fu qbd-replica@host-1-disk1
```

# SEE ALSO

*qbd*(8), *qbd-disk*(8), *qbd-manager*(8), *qbd-nbdserver*(8), *qbd-scrub*(8)
