# DESCRIPTION

The archive holds the status, the metrics, the settings, the events and the lists of the cluster. It
also holds the findings of *qbd-doctor*(8), and the logs and the versions of this host. Its file
_index.json_ lists all parts, and the reason for each missing one.

The command reads only a fixed list of files, and masks text that has the form of a secret. The
archive therefore has no keys, tokens, passwords, S3 credentials or volume data. It does contain
addresses, paths, and the names of hosts, volumes and users.

_FILE_ must not exist. Only its owner can read the new file.

# EXIT STATUS

0 if the archive was written, even if parts are missing. 1 on a failure, and 2 if the command line
is wrong.

# EXAMPLES

Write an archive, and list its contents:

```
qbd support-bundle /tmp/report.tar.gz
tar -tzf /tmp/report.tar.gz
```

# SEE ALSO

*qbd*(8), *qbd-doctor*(8), *qbd-status*(8)
