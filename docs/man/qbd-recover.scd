# DESCRIPTION

*First try to bring back every disk that is still readable,* because a restored majority loses no
data. If a majority works, use *qbd-rebuild*(8) instead. Read the page _guide/recovery.md_
of the documentation before you go on.

Start all disks that have survived, so that the command can compare their logs. Stop the
applications that use the volumes, and the front ends that hold them. For the catalog, stop the
manager that led.

A witness is no survivor, because it has no copy. But one copy and its witness are a majority, and
need no recovery even if that copy is outdated.

A volume with erasure coding needs two survivors, which may be quarantined. If one is outdated,
reads of the stripes that it has missed fail, and *qbd-scrub*(8) lists them.

A copy that has not finished its resync is the last resort, and needs *--zero-lost*. The command
lists the ranges that may then read as older data or as zeroes.

Each recovered volume has a single replica, and the manager adds more as soon as enough hosts have
disks. Attach the volumes again, and check each file system or database before you use it.

Only the parts of a volume that lack a majority go back in time. For a volume of several parts, the
result is therefore *not crash-consistent*. The command names the newest snapshot that is intact.

*The lost hosts must not boot without the survivors,* because they would serve the old data. Their
replicas are kept if they have writes that the volume lacks, and *--given-up* switches the volume to
them. *qbd-orphan*(8) discards them.

# EXAMPLES

See what would be given up. This changes nothing.

```
qbd recover --all
```

Recover:

```
qbd recover --all --i-accept-data-loss
```

# SEE ALSO

*qbd*(8), *qbd-backup*(8), *qbd-rebuild*(8), *qbd-status*(8)
