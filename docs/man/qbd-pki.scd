# DESCRIPTION

Hosts get their certificates from *qbd-cluster*(8), and NBD clients from *qbd-client*(8). Use this
command only to replace a cluster's certificate authority, or to create a separate authority for
*qbd-nbdserver --tls-certificates*. A certificate that it issues does not renew itself.

# FILES

_/var/lib/qbd/ca_
	The cluster's certificate authority, on a manager's host.

# EXAMPLES

Create a new authority:

```
qbd pki init --pki /root/new-ca
```

# SEE ALSO

*qbd*(8), *qbd-client*(8), *qbd-cluster*(8), *qbd-nbdserver*(8)
