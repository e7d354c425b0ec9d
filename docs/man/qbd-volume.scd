# DESCRIPTION

A *volume* is a virtual disk whose replicas are on different hosts. It stays available while a
majority of them works. A volume is thin: it reads as zeroes at first, and takes space only for the
blocks that were written.

A volume with two replicas also has a *witness* on a third host. It votes, and stores the new writes
while a replica is away. Writes fail if it becomes full. See _reference/layouts.md_.

With *--erasure 2+1*, a volume takes 1.5 times its data on three hosts, and survives the loss of one
disk. Its size is rounded up to a multiple of 8K. A clone inherits the code unless *--replicas* is
given. To convert a volume, clone it and flatten the clone. See _reference/layouts.md_.

A volume stays on the disks of one class, by default that of the setting *default-class*. *set NAME
class* moves it if it fits. With *heal-on-any-class on*, a lost replica may use another class until
its own has room again. See _guide/volumes.md_.

When one storage host has used a volume for the time of the setting *heal-after*, the manager moves
one replica to that host. *set NAME locality off* prevents that. See _reference/layouts.md_.

The sector size is chosen by *create*. *set* can correct it while the volume has no attachment, no
client and no mirror. That converts no data, so the size must be the one for which the file system
or partition table was made. It also applies to the snapshots, but not to existing clones.

Run these commands on a storage host. All except *show* need a manager. A move, a flatten, a
rollback and a clone continue if you interrupt the command. A list is rolled back or cloned as a
whole. That needs format level 3, and so does a clone without @NAME.

*delete*, *rollback* and *resize --shrink* destroy data, and ask for confirmation. Until the setting
*keep-trash* runs out or a disk needs the space, *undelete* undoes a deletion without *--now*.
For the same time, a *rollback* to the snapshot that a shrink has taken undoes that shrink. A shrink
that can take no snapshot says that it is final. *flatten* deletes that snapshot, so it asks first.

*import* refuses a source that is mounted, held by another device or open for writing, and one in
which *qemu-img check* finds errors. It refuses an archive or another known type of file, unless you
give *--format raw*. It also refuses a source that is shorter than its partition table, or than its
header of LVM, RAID or LUKS, says, unless you give *--allow-short*. The same holds for ext2 to ext4,
XFS, Btrfs, F2FS, FAT, exFAT, NTFS, ISO 9660, SquashFS, EROFS and swap, and for a shrink.

*export* writes the formats that *import* reads, and needs qemu for all except raw. The file is
sparse, and does not stay in the page cache.

# EXAMPLES

Create a volume, and look at it:

```
qbd volume create db 500G
qbd volume show db
```

Grow it and its ext4 file system while it is mounted:

```
qbd volume resize db 1T --wait
resize2fs /dev/qbd/db
```

Turn an image into a volume on fast disks, and back into an image:

```
qbd volume import debian.qcow2 vm1 --class ssd
qbd volume export vm1 vm1.qcow2
```

Copy a disk from an NBD server. _guide/virtual-machines.md_ moves the disk of a running guest.

```
qbd volume import nbd://192.0.2.7/disk vm2
```

Admit only two hosts, which must use TLS:

```
qbd volume set db clients app-1,app-2
```

Try something on a copy of the data:

```
qbd snapshot create db@monday
qbd volume clone db@monday db-test
```

Undo all changes since the snapshot. Unmount the file system first.

```
qbd detach db
qbd volume rollback db@monday
```

Use a restored backup in Kubernetes:

```
qbd volume claim db-restored shop/db | kubectl apply -f -
```

# SEE ALSO

*qbd*(8), *qbd-attach*(8), *qbd-backup*(8), *qbd-snapshot*(8)
