# DESCRIPTION

A *disk* is a directory on a file system of its own, with one *qbd-replica*(8). It has a name such
as host-1-disk2. After you add a disk, the manager moves volumes to it by itself.

If you give an empty drive, qbd makes an ext4 file system on it, mounts it in _/srv/qbd-drives_, and
lists it in _/etc/fstab_. It refuses a drive that has a signature or a user. After the removal of
the disk, *qbd cluster start* on its host unmounts the drive. It first erases the disk, if that was
drained and has no replica.

A drain copies each replica before it removes the original, so the redundancy never falls. For a
disk that no longer works, use *qbd-rebuild*(8) instead. *qbd disk drain --cancel* also makes the
manager trust an unreliable disk again.

*adopt* takes over an intact disk of the cluster after a reinstallation, from another host, or after
its removal. It also accepts a drive whose WWN and serial number have changed. *grow* raises the
capacity after you have enlarged the file system.

A disk whose files were copied votes only when the other disks have confirmed that it is current.
*Never restore an image or a snapshot of its drive,* because the disk cannot notice that.

# EXAMPLES

Add a disk. Run this on the disk's host.

```
qbd disk add /dev/nvme1n1
```

Retire a disk that still works:

```
qbd disk drain host-1-disk1
qbd disk remove host-1-disk1
```

# SEE ALSO

*qbd*(8), *qbd-host*(8), *qbd-rebuild*(8), *qbd-replica*(8)
