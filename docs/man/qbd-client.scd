# DESCRIPTION

A machine that runs only qemu, fio or nbd-client does not have to join the cluster. This command
creates its TLS credentials, and the cluster records its name and its key. The files have the names
that qemu and libnbd expect. They give access only to the volumes that list the client, and no
access to the API.

The directory also gets the systemd unit _qbd-nbd@.service_. On the client's machine, it connects
a volume with nbd-client at boot, and keeps the connection at shutdown until the file system is
unmounted. The command prints how to use it.

# EXAMPLES

On a storage host, create the credentials of the client app-1, and admit it to a volume:

```
qbd client add app-1 /etc/pki/app-1
qbd volume allow db app-1
```

Move the directory to the client's machine, and connect from there:

```
nbdinfo 'nbds://192.0.2.11/db?tls-certificates=/etc/pki/app-1'
```

# SEE ALSO

*qbd*(8), *qbd-cluster*(8), *qbd-volume*(8)
