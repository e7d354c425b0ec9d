#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Process 1 of the NFS server of a share (docs/internals/csi.md#shares). HOSTNAME is the pod's name,
# which differs for each share, and stays the same when the server moves.
set -eu
cd /dev/shm

# A file handle contains the id of its file system. nfs-ganesha asks libblkid for that. Otherwise
# it uses statfs(), in which XFS reports the number of its device, and that changes when the server
# moves. libblkid may not open the device, so it returns the entry of its cache.
device=$(mountpoint --fs-devno /tmp/export)
mknod /dev/volume b "${device%:*}" "${device#*:}"
uuid=$(md5sum <<<"$HOSTNAME" | sed -E 's/(.{8})(.{4})(.{4})(.{4})(.{12}).*/\1-\2-\3-\4-\5/')
export BLKID_FILE=$PWD/blkid.tab
echo "<device UUID=\"$uuid\" TYPE=\"share\">/dev/volume</device>" >"$BLKID_FILE"

# The clients that may reclaim their locks are recorded on the volume. A client tries to connect at
# least twice in a lease, and the grace period ends early when all clients are back.
records=/tmp/export/.qbd-nfs

# A full file system must still be served, because its users have to delete files.
mkdir -p $records || records=$PWD
cat >ganesha.conf <<END
NFS_CORE_PARAM {
    Protocols = 4;
    # Only the relay checks secrets. nfs-ganesha 4 ignores this line in a pod without any IPv6
    # address, so the export admits only 127.0.0.1 too.
    Bind_Addr = 127.0.0.1;
    NFS_Port = 2050;
    Enable_UDP = false;
    Enable_NLM = false;
    Enable_RQUOTA = false;
}
# It would report the absence of D-Bus and Kerberos as errors.
LOG { COMPONENTS { DBUS = FATAL; NFS_CB = FATAL; } }
NFS_KRB5 { Active_krb5 = false; }
NFSv4 {
    Server_Scope = "$HOSTNAME";
    Server_Owner = "$HOSTNAME";
    RecoveryRoot = $records;
    Lease_Lifetime = 30;
    Grace_Period = 60;
    Only_Numeric_Owners = true;
}
EXPORT {
    Export_Id = 1;
    Path = /tmp/export;
    Pseudo = /;
    Protocols = 4;
    Access_Type = None;
    SecType = sys;
    Squash = No_Root_Squash;
    FSAL { Name = VFS; }
    CLIENT { Clients = 127.0.0.1; Protocols = 4; Access_Type = RW; }
}
END
ganesha.nfsd -F -f "$PWD/ganesha.conf" -p "$PWD/ganesha.pid" -L STDOUT &

# The clients connect to this relay. It ends if the file system fails, and the controller then
# replaces the pod.
qbd-csi relay /tmp/export/.qbd-nfs /run/share/nodes &

# The end of this process kills the others. The clients recover from that as from any crash. The
# relay first waits for the replies to the calls that the server has got.
trap 'kill $!; wait $!; exit 0' TERM
wait -n
exit 1
