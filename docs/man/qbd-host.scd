# DESCRIPTION

While a host is under *maintenance*, the manager does not replace its replicas, however long the
host is away. Its volumes have less redundancy meanwhile.

*ok-to-stop* succeeds only if the catalog and every volume keep an up-to-date majority without the
host. The check reserves nothing, so stop only one host at a time.

*ok-to-stop*, *maintenance* and *restart* name the NBD clients that get I/O errors when the host's
front end stops, unless they reconnect. A device that the device service keeps is not among them,
unless its *--fail-after* is below 30 seconds.

If such a client can write, or if the front end does not answer, *maintenance* and *restart* ask on
a terminal whether to continue. Without a terminal they refuse. With *--yes* they only warn.
*--force* does not imply *--yes*. The clients do not change the exit status of *ok-to-stop*.

*restart* acts on the host on which it runs. If it fails or is interrupted, the host stays under
maintenance, and the restarts of other hosts wait. Run it again, or end the maintenance. A refusal
because of a writer does not keep the other hosts waiting.

After *remove*, the cluster refuses the host's certificate, and its name can never join again. To
add a host, see *qbd-cluster*(8).

*promote* starts a manager on the storage host on which it runs, unless the cluster already has
three. It allows a fourth if those are all in one other rack. *demote* removes the manager of the
host on which it runs. If one of them is interrupted, run it again.

# EXIT STATUS

0 on success, 1 after a failure or if the host may not stop yet, and 2 if the command line is wrong.
The status is 3 if *maintenance* or *restart* refuses because it may cut off a writer.

# EXAMPLES

Upgrade this host:

```
apt install ./qbd_*.deb
qbd host restart
```

Reboot a host:

```
qbd host maintenance host-2 on &&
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
