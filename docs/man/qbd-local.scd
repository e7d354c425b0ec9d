# DESCRIPTION

A local cluster needs no root. Use it to learn and to test. It does not protect data against the
loss of the machine. The other commands of *qbd*(8) use it if they get the same *--dir*.

Its components are named replica-N, nbdserver-N and manager-N. A daemon that exits stays stopped
until you restart it. To delete the cluster, stop it and remove its directory.

The daemons use TCP and TLS on a random loopback address, so the interface lo must be up. A start
replaces the ports that other programs have taken, except a port that *--listen* has named.

The cluster works only at the path where it was created. The disk replica-N has the host name
host-N, so that one machine can hold all copies of a volume. The front ends and the managers have
the host name local, and *qbd attach* always uses nbdserver-1. NBD clients and browsers need TLS
only if the first start has *--tls*.

# COMMANDS

*start*
	Create the cluster with one volume if it does not exist, and start the daemons that do not
	run. The last line of the output is "ready" and the volume's NBD URI.

*stop*
	Stop all daemons. The data stays.

*status*
	List the components with their states and addresses.

*pid* _NAME_
	Print the process ID of a component.

*uri*
	Print the NBD URI of a volume, or of a snapshot with *--volume* _VOLUME_@_SNAPSHOT_.

*kill* _NAME_|*all*
	End a component, or all of them, with SIGKILL.

*pause* _NAME_, *resume* _NAME_
	Suspend a component with SIGSTOP, and let it continue.

*restart* _NAME_
	Start a component again.

*wipe* _NAME_
	Erase the data of a stopped replica. Its restart gives it an empty disk with a new identity.

*add* *replica*|*nbdserver*|*manager*
	Add a component, and start it.

# ENVIRONMENT

*QBD_DIR*
	The default of *--dir*.

# FILES

_DIR/data/replica-N_
	The data of a disk.

_DIR/logs_
	The logs of the daemons.

# EXAMPLES

Start a cluster, and see that its volume survives the failure of a disk:

```
export QBD_DIR=/var/tmp/demo
qbd local start --size 1G
qbd local kill replica-2
nbdinfo "$(qbd local uri)"
qbd status
qbd local stop
```

# SEE ALSO

*qbd*(8), *qbd-cluster*(8), *nbdinfo*(1)
