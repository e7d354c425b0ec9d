#!/bin/sh -e
# SPDX-License-Identifier: Apache-2.0
# Creates a file system and its NFS service (docs/guide/services.md). The client's root acts as the
# user nobody on the server. Give the directory another owner if other users write to it. clientspec
# is one address or one subnet. For another client, add another exportfs resource before the
# address.

qbd volume create files 10G
qbd attach files
mkfs.ext4 /dev/qbd/files
mount --mkdir /dev/qbd/files /srv/files
mkdir /srv/files/clients
install -d -o nobody -g nogroup /srv/files/export
umount /srv/files
qbd detach files

crm configure load update - <<END
primitive files-volume ocf:qbd:volume params volume=files \
    op stop timeout=24h op monitor interval=10s
primitive files-mount Filesystem params device=/dev/qbd/files directory=/srv/files fstype=ext4 \
    fast_stop=yes op stop timeout=24h op monitor interval=30s
primitive files-server lsb:nfs-kernel-server op stop timeout=24h op monitor interval=30s
primitive files-export exportfs params directory=/srv/files/export fsid=0 \
    clientspec=192.0.2.21 options=rw,sync,no_subtree_check rmtab_backup=none \
    op stop timeout=24h op monitor interval=30s
primitive files-address IPaddr2 params ip=192.0.2.102 op monitor interval=30s
group files files-volume files-mount files-server files-export files-address
END
