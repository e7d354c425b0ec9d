# DESCRIPTION

*init* creates a cluster on its first host, and *join* adds each other host. Both create the host's
certificates, format its disks, and enable and start its systemd units. If one of them is
interrupted, run it again with the same arguments.

Each _DRIVE_ is an empty drive, or an empty or new directory on a file system of its own. A cluster
needs three hosts with disks to replicate its volumes. Each of these *storage hosts* runs a front
end, and a replica for each disk. The first three also run a manager.

The third host can be a small machine that joins with *--witness*. Its disks, including later ones,
take only the catalog and the witnesses of volumes with two replicas. See _guide/deploy.md_.

A host that joins without a drive is a *client host*. It can attach volumes and see the status,
but it cannot change the cluster.

A reinstalled host keeps its name with a token from *token --name*. *reconnect* finds the cluster
after all addresses have changed. *recover-manager* creates a manager and a certificate authority
after the hosts of all managers are lost.

*start* mounts the drives of its host, and replaces the mount of a drive that has vanished or
failed. It warns of each drive that does not work, and still exits with 0. See
_guide/maintenance.md_.

A storage host that boots serves once half of the storage hosts answer it. If most hosts are lost,
run *start --minority* on each of the others. See _guide/recovery.md_.

*run* is for a container, in which it replaces *start* and *stop*. It restarts dead daemons, and
copies their logs to its output. On SIGTERM, it waits for the host's turn to stop. After two minutes
it also accepts that a volume pauses, and after ten minutes it stops without a turn. The next *run*
ends the turn when the replicas have caught up. Otherwise the turn ends after ten minutes. The Helm
chart uses this command. See _guide/kubernetes.md_.

A token for a storage host gives access to all data. Protect it like a root password until it is
used.

# ENVIRONMENT

*QBD_REPLICA_OPTIONS*, *QBD_NBDSERVER_OPTIONS*, *QBD_MANAGER_OPTIONS*
	Further options for the daemons of a host that was set up with *--no-systemd*.

*QBD_ALLOW_VOLATILE*
	With the value 1, it has the effect of *--allow-volatile*, also for *qbd-disk*(8).

# FILES

_/var/lib/qbd/host.json_, _/var/lib/qbd/book.json_
	The host's name and role, and the addresses of the cluster's daemons.

_/var/lib/qbd/tls_
	The host's certificate and key.

_/var/lib/qbd/ca_
	The cluster's certificate authority, on a manager's host.

_/var/lib/qbd/nodes/NAME_
	The state directory of one daemon.

# EXAMPLES

Create a cluster, and join a second host that has two disks:

```
qbd cluster init --address 192.0.2.11 /dev/sdb
qbd cluster join TOKEN /dev/sdb /dev/sdc
```

Let the host app-1 join as a client, and keep the token out of its process list:

```
qbd cluster token --role client --name app-1 |
    ssh app-1 qbd cluster join -
```

Refuse NBD clients without TLS, and replace a missing disk only after an hour:

```
qbd cluster set require-tls on
qbd cluster set heal-after 1h
```

# SEE ALSO

*qbd*(8), *qbd-disk*(8), *qbd-host*(8), *qbd-status*(8)
