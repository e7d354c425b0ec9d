# DESCRIPTION

The command works on any storage host and needs no manager. The page _reference/metrics.md_ of the
documentation lists all metrics.

# EXAMPLES

Look at the health as Prometheus sees it:

```
qbd metrics | grep -e '^qbd_health' -e '^qbd_problem'
```

Write the metrics for the textfile collector of node_exporter:

```
qbd metrics >qbd.new && mv qbd.new qbd.prom
```

# SEE ALSO

*qbd*(8), *qbd-status*(8), *prometheus*(1)
