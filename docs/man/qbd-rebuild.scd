# DESCRIPTION

The manager begins this work by itself when a disk has been unreachable for 15 minutes (the setting
*heal-after*). This command begins at once. Run it also after the cluster has healed by itself,
because the status warns until the lost disk is removed.

Each volume needs a running majority, and a disk with room on a host that has none of its other
replicas. In a cluster of three hosts, that is another disk of the same host. If all remaining
volumes are blocked for 10 seconds, the command fails and names the cause.

The command refuses a disk that is running and has its data, unless it is hung, slow, unreliable or
expired. Drain a sound disk with *qbd-disk*(8).

# EXAMPLES

Replace a disk with a new drive:

```
qbd disk add /dev/sdc
qbd rebuild host-2-disk1 --dry-run
qbd rebuild host-2-disk1
```

# SEE ALSO

*qbd*(8), *qbd-disk*(8), *qbd-recover*(8), *qbd-status*(8)
