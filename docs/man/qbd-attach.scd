# DESCRIPTION

The command needs root and the kernel's nbd driver, on a host that has joined the cluster. It takes
the first free device unless you name one.

Requests do not fail when a front end fails. They wait until another front end serves the volume.
When the volume grows, the device gets the new size within about a second.

Always mount with the option *\_netdev*. Without it, a shutdown stops the network before it unmounts
the file system. With *--shared*, nothing prevents a mount on a second host, which destroys a file
system such as ext4 or XFS.

# FILES

_/etc/qbd/attach-VOLUME.env_
	The device and options for the unit *qbd-attach@*_VOLUME_, as a line such as
	*OPTIONS="/dev/nbd3 --fail-after 600"*.

_/var/lib/qbd/attach_
	The fencing token of each volume that this host has attached.

_/var/lib/qbd/logs/attach-nbdN.log_
	The log of an agent in the background. The unit logs to the journal instead.

# EXAMPLES

Attach and mount a volume:

```
mount -o _netdev "$(qbd attach db)" /srv/db
```

Attach it now and at every boot:

```
systemctl enable --now qbd-attach@db
```

To mount it at boot too, add this line to _/etc/fstab_:

```
/dev/nbd0 /srv/db ext4 _netdev,nofail,x-systemd.device-timeout=0 0 2
```

Take the volume from a host that has failed. No write of that host takes effect afterward.

```
qbd attach --force db
```

# SEE ALSO

*qbd*(8), *qbd-detach*(8), *qbd-volume*(8), *crypttab*(5), *systemd.mount*(5)
