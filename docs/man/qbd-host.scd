# DESCRIPTION

While a host is under *maintenance*, the manager does not replace its replicas, however long the
host is away. Its volumes have less redundancy meanwhile.

*ok-to-stop* succeeds only if the catalog and every volume keep an up-to-date majority without the
host. The check reserves nothing, so stop only one host at a time.

*ok-to-stop*, *maintenance* and *restart* name the remote clients of the host. These NBD clients are
connected to its front end over TCP, and get I/O errors when it stops. They do not change the exit
status. On a terminal, *maintenance* and *restart* ask whether to continue.

*restart* acts on the host on which it runs. If it fails or is interrupted, the host stays under
maintenance, and the restarts of other hosts wait. Run it again, or end the maintenance.

After *remove*, the cluster refuses the host's certificate, and its name can never join again. To
add a host, see *qbd-cluster*(8).

*promote* starts a manager on the storage host on which it runs, unless the cluster already has
three. It allows a fourth if those are all in one other rack. *demote* removes the manager of the
host on which it runs. If one of them is interrupted, run it again.

# EXAMPLES

Upgrade this host:

```
apt install ./qbd_*.deb
qbd host restart
```

Reboot a host:

```
qbd host maintenance host-2 on
qbd host ok-to-stop host-2 && ssh host-2 reboot
qbd host maintenance host-2 off    # when the host is back
```

Remove a host that has one disk:

```
qbd disk drain host-4-disk1
qbd host remove host-4
```

# SEE ALSO

*qbd*(8), *qbd-cluster*(8), *qbd-disk*(8), *qbd-rebuild*(8)
