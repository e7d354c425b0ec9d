# DESCRIPTION

*qbd volume delete* moves a volume to the trash, where it stays for the time of the setting
*keep-trash*. *qbd volume undelete* brings it back. This command lists the trash, and frees its
space earlier. It never changes a live volume, even one that has the name of a deleted volume.

If a clone needs a snapshot of a destroyed volume, that snapshot is freed with its last clone.

# EXAMPLES

Destroy one entry:

```
qbd trash list
qbd trash delete orders-deleted-7
```

Destroy all entries in a script:

```
qbd trash empty --yes
```

# SEE ALSO

*qbd*(8), *qbd-volume*(8), *qbd-cluster*(8)
