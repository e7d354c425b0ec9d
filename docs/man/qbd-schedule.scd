# DESCRIPTION

A *schedule* takes snapshots of a volume regularly, optionally makes a backup of each, and deletes
its own old ones. Each run also verifies a part of the backups, so that all their data is read in
30 days. A volume can have several schedules with different names.

The first run begins at once, so *list* shows within seconds whether the schedule works. Its state
is _waiting_ until its first snapshot, and with a target until its first backup. *qbd-status*(8)
warns if a later run fails or is overdue.

*qbd cluster set default-schedule* _TEMPLATE_ gives that schedule to every volume that has none of
its own, unless it has the property *default-schedule off*. It first runs on a volume after one
interval. Its backups of a destroyed volume expire at their usual age.

A target in S3 that has no backups yet needs *--key-file* or *--no-encryption*.

A schedule freezes no file system. Its snapshots hold what a disk would hold after a power cut.

After *qbd backup restore --all*, the schedules take snapshots, but make no backups until
*resume --all*. Never resume a cluster that you have restored only as a test.

# FILES

_/etc/qbd/backup.env_
	The variables for S3, which *qbd-backup*(8) lists. Restart the manager after a change.

_/var/backups/qbd_
	The only directory below which the manager's unit may write backups. Mount the same network
	file system there on each manager's host.

# EXAMPLES

Keep the hourly snapshots of one day:

```
qbd schedule set db --every 1h --keep 24
```

Also keep the nightly snapshots of one week, and their encrypted backups of one month:

```
qbd schedule set db --name nightly --every 1d --at 02:00 \\
  --keep 7 --keep-backups 30 \\
  --backup s3://backups/qbd --key-file /etc/qbd/backup.key
qbd schedule list
```

Give new volumes a schedule from a template:

```
qbd schedule set --template hourly --every 1h --keep 24
qbd volume create wal 50G --schedule hourly
```

Let an existing volume follow it:

```
qbd volume set db schedule hourly
```

Protect all other volumes with it:

```
qbd cluster set default-schedule hourly
```

# SEE ALSO

*qbd*(8), *qbd-backup*(8), *qbd-manager*(8), *qbd-snapshot*(8)
