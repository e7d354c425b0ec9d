# DESCRIPTION

The device service reconnects the devices of *qbd attach* after this host's front end has restarted.
It passes on a volume's new size, and makes the device of a fenced host return I/O errors. A restart
of the service does not affect the devices.

The service also adopts each device that *nbd-client*(8) connects to the socket of an attachment,
once a read has proven that connection. Such a device keeps its size. The log says why a device was
not adopted.

Each device also has a process named *qbd-closer*, which keeps a write from failing when the front
end stops or dies. It outlives the service, and ends with the device's connection.

With systemd, it is the unit *qbd-devices*. Otherwise *qbd attach* starts it in the background.

The unit *qbd-shutdown* runs the command with *--shutdown* before the front end stops. The command
waits for at most a minute for a device that makes no progress. The volumes stay attached to this
host in the cluster.

# EXAMPLES

Read the log of the service:

```
journalctl -u qbd-devices
```

In the shutdown script of a host without systemd, after the applications have stopped:

```
qbd devices --shutdown
qbd cluster stop
```

# SEE ALSO

*qbd*(8), *qbd-attach*(8), *qbd-detach*(8)
