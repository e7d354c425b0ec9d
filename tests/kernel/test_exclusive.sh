# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
# Runs in the guest. /first and /second are the root directories of two hosts.
first() { qbd "$@" --root /first; }
second() { qbd "$@" --root /second; }
give_up() { cat /first/logs/* /second/logs/*; fail "$@"; }
refused() { # refused WORDS COMMAND...: it fails, and says so
    words=$1; shift
    "$@" 2>/tmp/said && give_up "$* should fail"
    grep -q "$words" /tmp/said || give_up "$* says: $(cat /tmp/said)"
}
await() { # await COMMAND...
    i=0
    until "$@"; do
        i=$((i + 1))
        [ $i -lt 900 ] || give_up "waited in vain for: $*"
        usleep 100000
    done
}
put() { dd if="$1" of="$2" bs=64k oflag=direct conv=notrunc 2>/dev/null; }
has() { dd if="$2" bs=64k count=4 iflag=direct 2>/dev/null | cmp -s - "$1"; }

mkdir -p /run
head -c 262144 /dev/urandom >/tmp/old
head -c 262144 /dev/urandom >/tmp/new
refused "has no volume" first attach other
[ "$(first attach vol0)" = /dev/nbd0 ] || give_up "the first host cannot attach"
[ "$(first attach vol0)" = /dev/nbd0 ] || give_up "attaching cannot be repeated"
refused "attached exclusively to client" second attach vol0
refused "attached exclusively to client" second attach vol0 --shared
say "the second host is refused"

exec 9<>/dev/nbd0 # as a mounted file system does
(while put /tmp/old /dev/nbd0; do : >/tmp/writes; done; : >/tmp/ended) &
await test -e /tmp/writes
[ ! -e /tmp/ended ] || give_up "the first host cannot write"
[ "$(second attach vol0 --force)" = /dev/nbd1 ] || give_up "--force"
has /tmp/old /dev/nbd1 || give_up "an acknowledged write of the first host is lost"
put /tmp/new /dev/nbd1 || give_up "the second host cannot write"
await test -e /tmp/ended
put /tmp/old /dev/nbd0 && give_up "the first host can still write"
exec 9>&-
await test ! -e /sys/block/nbd0/pid
await grep -q "has lost its volume" /first/logs/attach-nbd0.log
refused "stale token" first attach vol0 # as after a reboot
first detach vol0 || give_up "the first host cannot detach"
has /tmp/new /dev/nbd1 || give_up "a write of the first host has taken effect"
say "the first host is fenced"

# Only a frozen file system has the cached file, and needs no recovery on a read-only device.
mkdir -p /live /past
mkfs.ext4 -q -F /dev/nbd1 16M || give_up "mkfs.ext4"
mount -t ext4 /dev/nbd1 /live || give_up "mount"
cp /tmp/old /live/file
second snapshot create vol0@s >/live/said 2>&1 || give_up "no snapshot: $(cat /live/said)"
grep -q "froze and thawed /live" /live/said || give_up "not frozen: $(cat /live/said)"
cp /tmp/new /live/file || give_up "the file system cannot be written"
umount /live
snapshot=$(first attach vol0@s) || give_up "the snapshot cannot be attached"
put /tmp/old "$snapshot" && give_up "the snapshot can be written"
mount -t ext4 -o ro "$snapshot" /past || give_up "the snapshot cannot be mounted"
cmp /tmp/old /past/file || give_up "the snapshot lacks the file"
umount /past
first detach vol0@s || give_up "the snapshot cannot be detached"
refused "not attached to this host" first detach vol0@s
put /tmp/new /dev/nbd1
say "a snapshot of a frozen file system is attached read-only"

ask "volume resize vol0 512M"
await grep -qx 1048576 /sys/block/nbd1/size
say "the device has grown"

ask "volume set vol0 bandwidth-limit 2M"
await grep -qx 128 /sys/block/nbd1/queue/max_sectors_kb
grep -qx 4 /sys/block/nbd1/queue/nr_requests || give_up "the queue does not fit the limit"
dd if=/dev/nbd1 of=/dev/null bs=2M count=1 iflag=direct || give_up "a throttled read fails"
ask "volume set vol0 bandwidth-limit none"
await grep -qx 1024 /sys/block/nbd1/queue/max_sectors_kb
grep -qx 128 /sys/block/nbd1/queue/nr_requests || give_up "the queue stays short"
say "the queue follows the limit"

ask "volume rename vol0 db"
ask "local kill manager-1"
ask "move the front ends"
mv /moved.json /second/book.json
has /tmp/new /dev/nbd1 || give_up "the device does not follow the front ends"
ask "local restart manager-1"
second detach db || give_up "the second host cannot detach"
[ ! -e /sys/block/nbd1/pid ] || give_up "the device is still attached"
cat /first/logs/* /second/logs/*
say "all good"
