# DESCRIPTION

A *backup* is a compressed copy of a snapshot outside the cluster. One *target* can hold the backups
of many volumes. The first backup of a volume reads all data, and each later one reads only the
changed blocks. Still, every backup is complete: you can restore or delete them in any order.

*create* and *restore* run on a host of the cluster. The other verbs need only the target. Every
verb can be interrupted and repeated. A repeated *restore* on the same host continues.

A volume that is restored under its old name gets back its clients, limits and schedules, and the
command warns of those that it leaves out. Under a new name, it gets none of them.

Each target also has the configuration of the clusters that write to it. *restore --all* fills an
empty cluster with that configuration and the newest backup of each volume. It first prints what it
needs, and changes nothing if hosts or space are missing. A volume without a backup is named, and is
not created. The users get no passwords. *--replicas*, *--erasure*, *--class* and *--clients* apply
to all volumes. The cluster then writes to no target until *qbd schedule resume --all*.

*verify* records the damage that it finds, and the next backup stores that data again.
*prune --keep* _N_ keeps the newest _N_ backups, and the newest _N_ without known damage.

*open* serves a backup over NBD with *nbdkit*(1), on a unix socket that only its user can reach. It
prints the URI, and runs until it gets a signal. A read of damaged data fails with EIO. Writes go to
a temporary file, and are then lost.

*create* makes no new directory whose name looks like the address of a server or ends with a space,
whose file system is not mounted, or that would vanish with its pod. It needs *--force* to start
anew in a directory that has lost its backups.

The first backup decides whether a target is encrypted. In S3, it needs *--key-file* or
*--no-encryption*. Without *--key-file*, later commands use the key file of a schedule with the same
target. Keep a copy of the key outside the cluster. *Without the key, nothing can be restored.*

# JSON

A backup has _id_, _name_, _cluster_, _volume_, _volume_id_, _snapshot_, _created_at_, _size_bytes_
and _data_bytes_. One that cannot be restored completely has _damage_, and may lack all other
members except _id_. It also has _archived_ if its data only has to come back from an archive. If
*--salvage* has skipped data, the backup or the volume has _lost_, an array of _offset_ and _length_
in bytes.

With *--json*, the verbs print these results:

*create*
	A backup, with _parent_ (a name or null), _read_bytes_, _written_bytes_ and _warnings_.

*list*
	An array of backups, oldest first. Without _TARGET_, it has one target after the other, and
	each backup also has _target_.

*verify*
	_ok_, _verified_bytes_, _backups_ and _problems_.

*prune*
	_deleted_ (names), _kept_ (a count), _damaged_ (kept backups), _archived_ (a count),
	_newest_good_ (a backup or null), _verified_bytes_, _swept_, _sweep_error_ (a text or null),
	_freed_bytes_ and _noncurrent_bytes_ (removed data that the bucket keeps as old versions).

*restore*
	The new volume. Its _warnings_ say which properties of the original it lacks.

*restore --all*
	_cluster_, _saved_at_, _volumes_, _needs_, _targets_, _key_files_, _users_, _other_backups_
	(the newest of each other volume) and _warnings_. A volume has _name_, _backup_ (or null),
	_state_ (pending, restored, no_backup or failed) and maybe _error_. A need has _class_,
	_hosts_, _witness_, _raw_bytes_ and _host_bytes_ (one copy of all its volumes).

*open*
	The backup, with _sector_size_bytes_, _uri_ and _socket_, as soon as clients can connect.

Progress then goes to standard error, as an object with _done_bytes_ and _total_bytes_ of the
current phase. A line appears at most once a second, and only if the command has advanced.

# EXIT STATUS

0 on success, and 2 if the command line is wrong. 1 on a failure, if *verify* finds a damaged
backup, if *--salvage* has skipped data, or if *restore --all* has left out a volume with a backup.

# ENVIRONMENT

*QBD_JOURNAL_DIR*
	The directory for the journal with which a restore continues (default: that of *--root*).

*TMPDIR*
	The directory for the socket of *open* (default: /tmp), and for its writes
	(default: /var/tmp).

*AWS_ACCESS_KEY_ID*, *AWS_SECRET_ACCESS_KEY*
	The credentials for S3. Profiles and instance roles are not supported.

*AWS_SESSION_TOKEN*
	The token of temporary credentials.

*AWS_REGION*, *AWS_DEFAULT_REGION*
	The region (default: us-east-1).

*AWS_ENDPOINT_URL_S3*, *AWS_ENDPOINT_URL*
	A server other than Amazon's, such as https://minio.example.com:9000. A URL with
	credentials is refused.

*AWS_CA_BUNDLE*
	The file with the certificate authorities to trust (default: those of the system).

*SSL_CERT_FILE*, *SSL_CERT_DIR*
	A file and a directory that replace the certificate authorities of the system.

# FILES

_/etc/qbd/backup.env_
	The managers' variables for S3, one NAME=VALUE on each line. The command uses them if it may
	read the file, and its environment names neither credentials nor a server.

# EXAMPLES

Back up a volume, check the backups, and keep the newest seven:

```
qbd backup create db /mnt/backups
qbd backup verify /mnt/backups
qbd backup prune /mnt/backups --keep 7
```

Restore a backup as a new volume, in this or in another cluster:

```
qbd backup list /mnt/backups db
qbd backup restore /mnt/backups db@monday db2
qbd backup restore /mnt/backups db db3 --latest
```

Bring a lost cluster back on new hosts:

```
qbd backup restore s3://backups/qbd --all --key-file backup.key
qbd schedule resume --all
```

Make an encrypted backup in S3:

```
[ -e backup.key ] || (umask 077; openssl rand -hex 32 >backup.key)
qbd backup create db s3://backups/qbd --key-file backup.key
```

Restore a volume that follows the template nightly:

```
qbd backup restore s3://backups/qbd db@monday db --schedule nightly
```

# SEE ALSO

*qbd*(8), *qbd-schedule*(8), *qbd-snapshot*(8)
