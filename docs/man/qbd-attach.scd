# DESCRIPTION

The command needs root and the kernel's nbd driver, on a host that has joined the cluster. It takes
the device that you name, or else the volume's previous device, or else the first free one.

_VOLUME_ is the volume that has this name now. If this host has attached an earlier volume under
that name, the command detaches that one, unless it is in use. After this host was fenced, the
command makes a new attachment, unless the old device is still open. With *--foreground*, as in the
unit, it fails instead, so that a boot never takes a volume back. An attachment that this host
already has needs no manager.

*--beside* lets two hosts write during a live migration. *--force* fences
all other hosts. If this host has a valid exclusive attachment, its users continue. While two hosts
have an exclusive volume, attaching it again needs one of these options.

*--tag* is for a program that may later fence its own attachment, such as *ocf\_qbd\_volume*(7). No
other user can then continue that attachment. *--list --json* shows its _tag_ and _attachment_id_.

With *--guest*, udev does not examine the device, and the partitions that the kernel finds are
removed. The attachment keeps this option. *qbd doctor* checks that LVM commands ignore the device.
The device's writes also wait while the cluster is full, instead of failing.

Requests pass through this host's front end. They wait while it is stopped or the volume is
unavailable. With *--fail-after* they fail instead, and if the front end itself is away for that
long, you must detach and attach the device again. The attachment keeps the value of that option.
When the volume grows, the device gets the new size within about a second.

A new device reads ahead by 8 MiB, or by less if the volume has a low limit. qbd keeps a value that
you or a rule of udev write to _queue/read\_ahead\_kb_ afterwards.

Always mount with the option *\_netdev*. Without it, a shutdown stops the network before it unmounts
the file system. With *--shared*, nothing prevents a mount on a second host, which destroys a file
system such as ext4 or XFS.

With *--socket*, the command needs no kernel driver. The socket leads only to this
volume, needs no TLS, and returns by itself after a reboot. The device service keeps a device that
*nbd-client*(8) connects to it without *-C* and *-nonetlink*. *--list* names such devices, with
*--json* in the members _kept_devices_, _unkept_devices_ and _failed_devices_.

A copy of this machine has the same attachments, and is refused while this one uses the volume.
After a reboot, the first connection can wait for 10 seconds, until a copy is ruled out.

Before Linux 6.14, except for 6.1, the command removes the device's I/O scheduler, with which the
driver can return wrong data. From 6.6 to 6.13, it fails if it cannot, as with a read-only _/sys_.

With *--key-file*, the command opens the volume with cryptsetup. The key is the whole file, and
stays on this host. *--format* needs a random key of at least 32 bytes. It writes a 2 MiB header to
an empty volume, opens a volume that already has a header, and refuses any other volume.

# EXIT STATUS

0 on success, 1 after a failure, and 2 if the command line is wrong. The status is 3 if the key is
wrong, if the volume has no LUKS header and gets none, or if *--foreground* finds this host fenced
or is stopped before it has a device. The unit does not start again after that.

# STATES

*--list* shows one of these states for each attachment:

*connected*
	The device or a client is connected to the front end.

*waiting*
	The device has no connection, or the requests of the device or a client make no progress.
	See *qbd status* and *qbd doctor*.

*fenced*
	The attachment has ended for good. Stop its users, and detach it or attach it again. With
	*--json*, the member _fenced_ is true, and _state_ may be *refused* or *no-device*.

*refused*
	The socket's last client was refused, for example because the volume was deleted.
	The same *qbd attach* command prints the reason.

*no-client*
	The socket has no client.

*no-socket*
	The host's front end does not answer, or cannot open the socket. See *qbd doctor*.

*no-agent*
	The service *qbd-devices* does not keep the device connected. Run *qbd attach* again.

*no-device*
	The device is gone, for example after a reboot. Run *qbd attach* again.

*locked*
	The volume is encrypted and not open. Run *qbd attach* with *--key-file* again.

*incomplete*
	*qbd detach* has not finished. Run it again.

The state ends with *,swap* if this host swaps to the volume, which can freeze the host. With
*--json*, the member _swap_ has the path to give to *swapoff*(8).

# FILES

_/dev/qbd/VOLUME_
	A link to the device. udev also names its partitions _/dev/qbd/VOLUME+partN_.

_/dev/mapper/qbd-VOLUME_
	The decrypted device of *--key-file*. The unit *qbd-encrypted* closes it at shutdown.

_/run/qbd/volumes/VOLUME.sock_
	The socket. With *--root* or *--dir*, it is in _DIR/run/volumes_.

_/etc/qbd/attach-VOLUME.env_
	The device and options for the unit *qbd-attach@*_VOLUME_, as a line such as
	*OPTIONS="/dev/nbd3 --fail-after 10m"*.

_/var/lib/qbd/attach_
	The fencing token of each volume that this host has attached. If a file is lost or damaged,
	*qbd attach* writes it again.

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
/dev/qbd/db /srv ext4 _netdev,nofail,x-systemd.device-timeout=0 0 2
```

The time limit 0 means the same as *infinity*.

Encrypt a new volume:

```
qbd attach vault --key-file /etc/luks/vault.key --format
```

Attach the disk of a guest that is about to migrate here from host-1:

```
qbd attach vm1 --guest --beside host-1
```

Make a socket for qemu:

```
qbd attach vm1 --socket --owner libvirt-qemu
```

Take the volume from a host that has failed. No write of that host takes effect afterward.

```
qbd attach --force db
```

# SEE ALSO

*qbd*(8), *qbd-detach*(8), *qbd-volume*(8), *cryptsetup*(8), *systemd.mount*(5)
