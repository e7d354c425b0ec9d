#!/bin/sh -e
# SPDX-License-Identifier: Apache-2.0
# Creates a database and its service (docs/guide/services.md). The configuration files are on the
# volume too.

qbd volume create db 10G
qbd attach db
mkfs.ext4 /dev/qbd/db
mount --mkdir /dev/qbd/db /srv/db
install -d -o postgres -g postgres -m 700 /srv/db/data
cd /srv/db/data
bin=$(pg_config --bindir)
runuser -u postgres -- $bin/initdb --locale C.UTF-8 /srv/db/data
runuser -u postgres -- $bin/postgres --single -D /srv/db/data postgres <<END
CREATE USER app PASSWORD 'choose-a-password'
CREATE DATABASE app OWNER app
END
cat >>postgresql.conf <<END
listen_addresses = '*'
log_destination = 'syslog'
END
cat >pg_hba.conf <<END
local all postgres peer
host app app 192.0.2.21/32 scram-sha-256
END
cd
umount /srv/db
qbd detach db

crm configure load update - <<END
primitive db-volume ocf:qbd:volume params volume=db \
    op stop timeout=24h op monitor interval=10s
primitive db-mount Filesystem params device=/dev/qbd/db directory=/srv/db fstype=ext4 \
    fast_stop=yes op stop timeout=24h op monitor interval=30s
primitive db-server pgsql params pgctl=/usr/local/bin/pg_ctl-wait pgdata=/srv/db/data \
    op start timeout=1h op stop timeout=24h op monitor interval=30s
primitive db-address IPaddr2 params ip=192.0.2.101 op monitor interval=30s
group db db-volume db-mount db-server db-address
END
