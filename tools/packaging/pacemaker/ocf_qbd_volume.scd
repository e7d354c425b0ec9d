OCF_QBD_VOLUME(7) "qbd" "qbd manual"

# NAME

ocf_qbd_volume - attach a qbd volume to the host that Pacemaker chooses

# SYNOPSIS

*ocf:qbd:volume* *volume=*_VOLUME_

# DESCRIPTION

This resource agent attaches a volume as _/dev/qbd/VOLUME_. Put it first in the group of the service
that uses the device. It needs *jq*(1), and runs only on storage hosts. It cannot be in a clone.
It attaches with *--guest*, so the host ignores partitions, LVM and RAID inside the volume, and
writes wait while the cluster is full.

The agent stores the id of its attachment in the cluster property *qbd-*_VOLUME_. It fences only
that attachment, so it never takes a volume that was attached by hand or by another Pacemaker
cluster. The page _guide/services.md_ in _/usr/share/doc/qbd_ has the set-up and complete recipes.

# PARAMETERS

*volume*
	The name of the volume. It is required.

# ACTIONS

*start*
	Fences the recorded attachment if it still exists, and attaches the volume. It fails at
	once if the volume has any other attachment, or if the unit *qbd-attach@*_VOLUME_ is
	enabled. While no manager answers, it tries again for half of its timeout. Allow at least
	120 seconds.

*stop*
	Flushes and detaches the agent's device. It uses force if the device is in use, or if the
	flush takes more than 30 seconds. It needs no manager, fences no other host, and leaves a
	manual attachment alone. Allow at least 300 seconds.

*monitor*
	Fails if this host was fenced. A device that waits for the volume or for a restart of qbd
	is no failure. A manual attachment counts as stopped. The action restores a lost cluster
	property. Allow at least 60 seconds.

*validate-all*, *meta-data*
	Check the parameter and the host, and describe the agent.

# RULES FOR A SERVICE

- Put the volume first in the group, and the address last. A host that is cut off then gives up the
  address before any step can wait for the volume.
- Give each other step a stop timeout of 24 hours. It waits until its host returns. A stop that has
  timed out makes Pacemaker stop the service on the healthy host too.
- Give *Filesystem* the parameter *fast\_stop=yes*. Otherwise, a shell in the mount point delays the
  stop by half of that timeout.
- Avoid resources of the class *systemd*. Pacemaker reloads systemd for each start and stop, and
  gives up if that is slow. The failed stop then blocks the service.
- Do not set *multiple-active=stop\_unexpected*. Pacemaker could keep the fenced volume of a host
  that has returned, and start the server on it.
- Keep the volume out of */etc/fstab*, and do not enable *qbd-attach@VOLUME*.

# EXIT STATUS

0 on success, 1 after a failure, 5 if this host cannot run the agent, 6 if the configuration is
wrong, and 7 if the resource is stopped. *crm status* shows the reason.

# FILES

_/usr/lib/ocf/resource.d/qbd/volume_
	The agent. The portable archive installs it under _/usr/local_, where Pacemaker needs a
	link.

# EXAMPLES

```
crm configure primitive db-volume ocf:qbd:volume params volume=db \\
    op start timeout=5m op stop timeout=5m \\
    op monitor interval=10s timeout=60s
```

# SEE ALSO

*qbd*(8), *qbd-attach*(8), *qbd-detach*(8), *crm*(8)
