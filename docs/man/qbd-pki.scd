# DESCRIPTION

Hosts that join with *qbd-cluster*(8) get and renew their certificates by themselves. Use this
command for a machine that runs only qemu or another NBD client, or to create a separate authority.
A certificate that it issues does not renew itself.

The files have the names that qemu, libnbd and nbdkit expect.

# FILES

_/var/lib/qbd/ca_
	The cluster's certificate authority, on a manager's host.

# EXAMPLES

On a manager's host, create the credentials of the client app-1, and admit it to a volume:

```
qbd pki issue --pki /var/lib/qbd/ca client app-1
qbd volume set db clients app-1
```

Move the directory _/var/lib/qbd/ca/app-1_ to that machine, and connect from there:

```
nbdinfo 'nbds://192.0.2.11/db?tls-certificates=/etc/pki/app-1'
```

# SEE ALSO

*qbd*(8), *qbd-cluster*(8), *qbd-nbdserver*(8)
