#!/bin/sh -e
# SPDX-License-Identifier: Apache-2.0
# Installs the NFS server on a host, and leaves its start to Pacemaker (docs/guide/services.md).
# Clients keep their locks in a failover, because the list of clients is on the volume, and the
# server has the same name on each host. The kernel waits only a second for nfsdcld, which reads
# that list, so the unit repeats its start until the two are connected.

apt install nfs-kernel-server
systemctl disable nfs-server
systemctl stop nfs-server nfsdcld
cat >/etc/nfs.conf.d/qbd.conf <<END
[nfsd]
vers3 = n
vers4.0 = n
[nfsdcld]
storagedir = /srv/files/clients
END
cd /etc/systemd/system
mkdir -p nfsdcld.service.d nfs-server.service.d
cat >nfsdcld.service.d/qbd.conf <<END
[Unit]
PartOf=nfs-server.service
END
cat >nfs-server.service.d/qbd.conf <<END
[Unit]
Requires=nfsdcld.service
[Service]
ExecStart=
ExecStart=unshare --uts sh -c 'hostname files; \
    until rpc.nfsd && test -p /run/rpc_pipefs/nfsd/cld; do rpc.nfsd 0; sleep 1; done'
END
systemctl daemon-reload
