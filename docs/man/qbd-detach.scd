# DESCRIPTION

The command refuses while the device or one of its partitions has any user, such as a mount, a
process in any container, swap, a loop device, LVM or RAID. It refuses to close a socket that has a
client, even one that has not yet reconnected after a restart of the front end. With *--force*, it
also disconnects the devices that *nbd-client*(8) has connected to that socket.
It works even if the host's root file system is full or read-only.

You can give the name or the path that *qbd attach --list* shows, or the present name of a renamed
volume. If another volume has taken the listed name, *--force* needs the path. A path never ends the
attachment of another host.

If a client without an attachment has the writer's lock, *--force* ends that lock. The client
cannot write again until *qbd volume allow* names it. After a live migration between a host and such
a client, *--host* without *--force* ends the lock of the client once it has disconnected.

With *--attachment*, the command fails if the host has attached the volume again since you read the
_attachment_id_ from *qbd volume show --json*. It only ends the token, even on that host itself.

If no manager answers, the command detaches the device and then fails, because the volume is still
exclusive to this host. Run it again later.

The unit *qbd-attach@*_VOLUME_ attaches the volume again at the next boot, unless you disable it.

After a flush has failed, the device needs *--force*, and *qbd attach --list --json* shows
_lost_writes_ for it.

# EXIT STATUS

0 on success, 3 if the device or socket is in use, 1 after any other failure, and 2 if the command
line is wrong.

# EXAMPLES

Detach a volume for good:

```
umount /srv/db
qbd detach db
systemctl disable qbd-attach@db
```

On a storage host, end the attachment of another host that has failed:

```
qbd detach --force db
```

Fence only the target of a failed migration:

```
qbd detach vm1 --host host-2 --force
```

# SEE ALSO

*qbd*(8), *qbd-attach*(8)
