# DESCRIPTION

The checks cover the kernel, io_uring, the module nbd, the memory, the resource limits, the
clock, the certificates, the installed programs, SELinux, and the ports in firewalld or ufw. On each
disk, the command tries the operations of a replica on a temporary file that has no name. It also
reports whether the disks and the host's keys are on LUKS.

If the nbd driver is loaded, it warns of each fault of that driver that qbd cannot avoid, and names
the version of Linux that fixes it. Some vendors add fixes without changing the kernel's version.
For their kernels, it only names the fixes to look for, with the level *ok*.

It shows each attachment of the host, and reports an error if one is stuck, fenced, not served, or
used as swap. It warns if udev or LVM would look inside the disk of a guest.

It sends a request to every port of every daemon, and exchanges large messages with each host. If a
port does not answer, it tries again with smaller packets. It can therefore tell an MTU black hole
from a daemon that hangs.

With *--json*, the output is an object with _health_ and _checks_. Each element of _checks_ has
_check_, _subject_, _level_, _message_ and _advice_. A level is *ok*, *warning* or *error*, and
_health_ is the worst level. The page _reference/events.md_ of the documentation lists the
checks.

# EXIT STATUS

0 if there are at most warnings, 1 if there is an error, and 2 if the command line is wrong.

# EXAMPLES

Check a new host before it joins a cluster:

```
qbd doctor /dev/sdb /dev/sdc
```

# SEE ALSO

*qbd*(8), *qbd-status*(8), *qbd-support-bundle*(8)
