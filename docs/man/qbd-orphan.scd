# DESCRIPTION

An *orphan* consists of replicas that belong to no known volume. For example, an old disk may return
after the catalog was rebuilt, with a replica of a volume that was deleted before. qbd never deletes
an orphan by itself, because it could be the last copy of some data. To keep the data, see
*qbd-recover*(8).

A volume whose creation was interrupted is also listed while most of its disks do not answer. It is
removed when they return, unless its creation turns out to be complete.

The list also has each *former replica* that qbd keeps because it may have blocks that its volume
cannot read. Deleting it gives those blocks up, and leaves the rest of the volume unchanged. The
same holds for the replicas that a recovery has given up, if they have writes that the volume lacks.

# EXAMPLES

Find an orphan's id, and free its space:

```
qbd orphan list
qbd orphan delete 972343419586358272
```

# SEE ALSO

*qbd*(8), *qbd-recover*(8), *qbd-volume*(8)
