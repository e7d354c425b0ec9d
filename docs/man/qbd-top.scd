# DESCRIPTION

The figures are the means of the last few seconds. The front ends measure the latency of a volume,
so it lacks the network to the clients. A write counts once for its volume, and once for each disk
with a replica.

# EXAMPLES

Find the slowest volumes and disks:

```
qbd top --sort latency --once
```

# SEE ALSO

*qbd*(8), *qbd-status*(8), *qbd-trace*(8), *qbd-volume*(8)
