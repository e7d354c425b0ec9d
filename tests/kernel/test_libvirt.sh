# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=dash
# The first process of the guest of test_libvirt.py. At the first boot, it writes files without end,
# and reports each one when it is durable. At the second boot, it reports what the files hold.
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t tmpfs tmp /tmp
until [ -e /dev/vport0p1 ] || [ -e /dev/vport1p1 ]; do usleep 100000; done
exec >"$(echo /dev/vport?p1)" 2>&1

# The files are read past the page cache, so that the data comes from the volume.
checksum() {
    dd if="$1" bs=32k iflag=direct status=none | md5sum | cut -c1-32
}

write_files() {
    i=0
    while :; do
        i=$((i + 1))
        head -c 32768 /dev/urandom >"/tmp/$1"
        sum=$(md5sum <"/tmp/$1" | cut -c1-32)
        dd if="/tmp/$1" of="/data/$1$i" bs=32k conv=fsync status=none || break
        [ "$(checksum "/data/$1$i")" = "$sum" ] || break
        echo "wrote $sum $1$i."
        usleep 50000 # so that a fast machine does not fill the file system
    done
    echo "FAILED at $1$i"
}

if mkdir /data 2>/dev/null; then
    sync
    write_files a &
    write_files b &
    wait
else
    cd /data && md5sum -- * | sed 's/^\([^ ]*\) *\(.*\)/found \1 \2./'
    mount -o remount,ro / && echo "finished"
fi
while :; do sleep 1000; done
