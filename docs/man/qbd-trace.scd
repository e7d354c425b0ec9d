# DESCRIPTION

With three replicas, a single slow replica decides no writes and does not delay clients. Two slow
replicas decide all writes. A replica that is catching up acknowledges writes from earlier
intervals, and the time for which its process was paused counts as transit time.

A witness gets its entries late on purpose. Its times matter only while it decides writes.

The command works on any storage host and needs no manager. The volume must have a client that
writes. A front end with very many open volumes omits the trace.

# EXAMPLES

Find the replica that slows down the writes to a volume:

```
qbd trace db
```

A high DISK or WAIT points to that replica's disk. A high TRANSIT points to the network, or to a
host that is short of CPU time.

Save one report about ten seconds:

```
qbd trace db --interval 10000 --json >trace.json
```

# SEE ALSO

*qbd*(8), *qbd-bench*(8), *qbd-metrics*(8), *qbd-status*(8)
