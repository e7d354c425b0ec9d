# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
# Runs in the initramfs of the guest of node_vm.py, which sets NAME and SHELL_PORT.
hostname "$NAME"

# Only 127.0.0.1 is local. qemu passes the other loopback addresses on to the host.
echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet
ip addr del 127.0.0.1/8 dev lo
ip addr add 127.0.0.1/32 dev lo

until [ -e /dev/vda ]; do usleep 100000; done
mount -t ext4 -o noatime,noinit_itable /dev/vda /mnt || fail "the disk cannot be mounted"
for d in dev proc sys; do mount --move /$d /mnt/$d; done
mount -t tmpfs run /mnt/run

# The shell stays as process 1, and reaps the orphans while it waits.
export PATH=/usr/sbin:/usr/bin:/bin QBD_NBDSERVER_OPTIONS=--no-polling
exec switch_root /mnt /bin/sh -c "
    socat TCP-LISTEN:$SHELL_PORT,fork,nodelay,backlog=64 EXEC:/bin/sh,nofork 3>&- &
    until netstat -ltn 2>/dev/null | grep -q :$SHELL_PORT; do usleep 100000; done
    echo done >&3
    wait"
