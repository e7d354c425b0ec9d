# DESCRIPTION

Every replica also scrubs its data in the background, starting a day after its previous pass. See
*--scrub-rate* in *qbd-replica*(8). If you interrupt this command, the replicas continue.

A replica repairs each block with a wrong checksum from its peers. It then compares checksums with
its peers, MiB by MiB. If it differs from a majority, it takes the majority's data. If there is no
majority, it reports the difference and changes nothing. A witness takes no part in the comparison,
so two copies that differ have no majority.

# FINDINGS

*damaged and not repaired*
	No reachable replica could supply the block. Start the other replicas, and scrub again.

*no replica has it intact*
	The block is damaged on every replica, and reading it returns EIO. Overwrite it from a
	backup, or with the file system's repair tool. The message gives its byte address.

*differs between replicas*
	Each version has a valid checksum, but no majority agrees. A later pass with all replicas
	running may resolve it. Report this, because it indicates a bug or a disk fault that the
	checksums did not detect.

*not compared*
	The range was written during the comparison, or another replica was behind or incomplete.
	The next pass compares it.

# EXAMPLES

Check one volume now:

```
qbd scrub --now --volume db
```

# SEE ALSO

*qbd*(8), *qbd-replica*(8), *qbd-status*(8)
