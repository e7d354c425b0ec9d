# DESCRIPTION

You do not start this daemon or format its disk yourself. *qbd-cluster*(8) and *qbd-disk*(8) do
both, and enable the unit *qbd-replica@*_HOST_*-disk*_N_. It logs to the journal. The replicas of a
host listen on the TCP ports from 7410 up.

The replica makes each write durable in its write-ahead log before it acknowledges the write. It
verifies a checksum for every block that it reads, and repairs a damaged block from its peers.

A disk whose files were copied votes only when the other disks have confirmed that it is current.
*Never restore an image or a snapshot of its drive,* because the disk cannot notice that.

# EXPORT

*qbd-replica export* _VOLUME_[@_SNAPSHOT_] _IMAGE_ _DIR_... writes a sparse raw image from the data
directories of stopped disks. It needs no cluster, only reads the directories, and skips damaged
pages. _VOLUME_ and _SNAPSHOT_ are names or ids. An unknown name lists those that the disks have.
_IMAGE_ must not exist. It is called _IMAGE_.partial until it is finished.

Standard output gets one line for each range that may be wrong: its offset and its length in bytes,
and one of these reasons.

*missing*
	These disks have no intact version of the range. The image has zeroes.

*outdated*
	The image has the newest intact version, but damage or an unfinished resync may hide a newer
	one.

*unconfirmed*
	These disks are no majority of the range's replicas. Other disks may have newer data.

*unfinished*
	A rollback, a restore or a round of a mirror was replacing the volume's contents.

Damage to the last records of a disk's log looks like a power failure. The writes in those records
are then missing without being listed, unless another disk has them. The command warns if that is
possible.

The exit status is 0 for a complete image, 3 for an image with listed ranges, 1 if there is no
image, and 2 for a wrong command line.

# ERASE

*qbd-replica erase --dir* _DIR_ *--identity* _UUID_ overwrites and deletes the files of a stopped
disk, except for its superblock. *qbd cluster start* runs it for a disk that was drained and
removed. Run it yourself for a removed disk that was not drained, or for a disk of a removed host,
and then run *fstrim*(8).
*qbd-replica inspect --dir* _DIR_ shows the identity.

It changes nothing and exits with 3 if the disk has a replica, even a former or a quarantined one,
or if damage could hide one. It is safe to repeat after an interruption.

It leaves symbolic links and files with several hard links in place, with their data. It then erases
the other files, and exits with 4.

# SIGNALS

*SIGTERM*, *SIGINT*
	Stop the daemon. No acknowledged write is lost, however the daemon ends.

*SIGHUP*
	Read the TLS credentials again.

# FILES

_/etc/qbd/HOST-diskN.env_
	Further options, as *OPTIONS=*...

_/var/lib/qbd/nodes/HOST-diskN_
	The state directory, with the daemon's identity and address book.

# EXAMPLES

Let a disk cache more of its block map:

```
echo 'OPTIONS=--map-cache 2G --memory 4G' >/etc/qbd/host-1-disk1.env
qbd host restart
```

Copy the volume db out of two stopped disks:

```
qbd-replica export db db.raw /mnt/disk1 /mnt/disk2 >ranges.txt
```

Follow a disk's log:

```
journalctl -fu qbd-replica@host-1-disk1
```

# SEE ALSO

*qbd*(8), *qbd-disk*(8), *qbd-manager*(8), *qbd-nbdserver*(8), *qbd-scrub*(8)
