# DESCRIPTION

The managers keep the events in their catalog, so the command needs a manager. The web page shows
the same events. For the present state and its problems, see *qbd-status*(8).

# EXAMPLES

See what has led to a problem:

```
qbd events --limit 200
```

See who has changed a volume:

```
qbd events db
```

Print only the warnings and errors:

```
qbd events --json | jq '.[] | select(.severity != "info")'
```

# SEE ALSO

*qbd*(8), *qbd-status*(8), *qbd-user*(8), *journalctl*(1)
