# DESCRIPTION

The command works on any storage host and needs no manager. The page _reference/metrics.md_ of the
documentation lists all metrics.

# EXAMPLES

Look at the health as Prometheus sees it:

```
qbd metrics --once | grep -e '^qbd_health' -e '^qbd_problem'
```

Serve the metrics to a Prometheus on the same host:

```
qbd metrics --listen 127.0.0.1:10909
```

# SEE ALSO

*qbd*(8), *qbd-status*(8), *prometheus*(1)
