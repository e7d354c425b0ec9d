# DESCRIPTION

A mirror keeps a copy of up to 32 volumes at another site, always at one instant. Pair the sites
with *qbd site add* first. A secondary admits no client, and *qbd volume clone* clones its last
complete round.

The leading manager carries out *promote* and *demote*, so they continue if the command is
interrupted. Both can be given again. In all commands but *add*, any volume names its whole mirror.
With *--all*, both take every mirror that does not have that role yet.

A forced promotion first shows the age of the data, and the space that it needs and frees to undo an
unfinished round.

# EXAMPLES

Fetch two volumes from site a every ten seconds:

```
qbd mirror add db,wal --from a --every 10s
```

Use them after site a is lost:

```
qbd mirror promote db,wal --force
```

# SEE ALSO

*qbd*(8), *qbd-site*(8), *qbd-schedule*(8)
