# DESCRIPTION

The command refuses while the device is mounted or open in a process. It cannot detect a loop device
on top of the device, or a process in another container. It refuses to close a socket that has a
client.

If no manager answers, the command detaches the device and then fails, because the volume is still
exclusive to this host. Run it again later.

The unit *qbd-attach@*_VOLUME_ attaches the volume again at the next boot, unless you disable it.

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

# SEE ALSO

*qbd*(8), *qbd-attach*(8)
