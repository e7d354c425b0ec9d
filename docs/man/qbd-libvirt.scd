# DESCRIPTION

libvirt runs the hook for each guest that has a disk named _/dev/qbd/VOLUME_ or
_/dev/qbd/VOLUME@SNAPSHOT_. The hook attaches these disks before the guest starts or migrates to
this host, and detaches them after it has ended here. It never fences the host of a running guest.
It refuses a migration from a fenced host, also if you have attached the guest's disks yourself.

*take-over* does fence that host. It needs the guest's definition on this host. A client host also
needs the right of *qbd host manage-volumes*. You can run the command again after a failure.

# FILES

_/etc/libvirt/hooks/qemu.d/qbd_
	The hook. If qbd was not installed from its package, copy _share/qbd/libvirt-hook_ there,
	and reload libvirtd.

# EXAMPLES

Start a guest whose host has failed:

```
qbd libvirt take-over vm1
```

# SEE ALSO

*qbd*(8), *qbd-attach*(8), *virsh*(1)
