# DESCRIPTION

The managers serve a web page, whose address *qbd-status*(8) prints. A *user* can log in to it, see
the cluster, and take the daily actions, such as creating and deleting volumes. A read-only user can
change nothing. A new cluster has no users.

Users exist only for the page and for *qbd-csi*(8). Deleting a user also revokes the tokens that it
has created. The command *qbd* uses the certificate of its host instead. Run these
commands as root on a storage host.

# EXAMPLES

Add yourself, and find the page:

```
qbd user add alice
qbd status
```

Add a read-only user from a script:

```
qbd user add wallboard --read-only </root/wallboard.password
```

# SEE ALSO

*qbd*(8), *qbd-events*(8), *qbd-manager*(8), *qbd-status*(8)
