# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh
# Runs in the guest. qbd attach keeps a block device working while the host kills its front ends.
# The host sets FIO.
now_ms() { awk '{ print int($1 * 1000) }' /proc/uptime; }
restore() { mkdir -p /var/lib/qbd/attach && cp -n /stored/* /var/lib/qbd/attach; }
start_agent() {
    restore
    qbd attach vol0 /dev/nbd0 --shared --foreground 2>>/tmp/agent &
    agent=$!
    i=0
    while [ "$(cat /sys/block/nbd0/size)" = 0 ]; do
        i=$((i + 1))
        [ $i -lt 1200 ] && [ -d /proc/$agent ] ||
            { cat /tmp/agent; fail "the device is not attached"; }
        usleep 100000
    done
}
end_agent() { # as its process ends when the device is detached
    qbd detach /dev/nbd0 || fail "qbd detach"
    wait $agent || fail "the agent ended with $?"
    [ ! -e /sys/block/nbd0/pid ] || fail "the device is still attached"
}
load() { # load NAME OPTION...: its report is /tmp/NAME
    name=$1; shift
    fio --name=$name --filename=/dev/nbd0 --direct=1 --ioengine=libaio --bs=4k --iodepth=32 \
        --thread $FIO --rw=randwrite --verify=crc32c --verify_fatal=1 --output-format=json \
        --output=/tmp/$name "$@" 2>/tmp/errors || { cat /tmp/errors /tmp/agent; fail "fio $name"; }
}
wait_for_load() { # until this many more writes are done
    from=$(awk '{ print $5 }' /sys/block/nbd0/stat)
    while [ $(($(awk '{ print $5 }' /sys/block/nbd0/stat) - from)) -lt $1 ]; do usleep 10000; done
}
longest_write_ms() {
    awk '/"write" :/ { w = 1 }
        w && /"clat_ns"/ { c = 1 }
        c && /"max"/ { gsub(/[^0-9]/, ""); print int($0 / 1000000); exit }' /tmp/$1
}

refused() { # refused WORDS COMMAND...: it fails, and says so
    words=$1; shift
    "$@" 2>/tmp/said && fail "$* should fail"
    grep -q "$words" /tmp/said || fail "$* says: $(cat /tmp/said)"
}

mkdir -p /run
refused "is not attached" qbd detach /dev/nbd0
began=$(now_ms)
start_agent
start_ms=$(($(now_ms) - began))
say "attached"
refused "another qbd attach" qbd attach vol0 /dev/nbd0 --shared --foreground
exec 9<>/dev/nbd0 # as a virtual machine does, without claiming it for itself
refused "in use: .* (pid [0-9]*) has it open" qbd detach /dev/nbd0
exec 9>&-
load large --bs=1m --iodepth=1 --rw=write --offset=4k --do_verify=0
[ "$(awk '{ print $5 }' /sys/block/nbd0/stat)" = \
    "$(awk '{ print $7 / 2048 }' /sys/block/nbd0/stat)" ] ||
    fail "writes of 1 MiB are cut: $(cat /sys/block/nbd0/stat)"
load first &
loading=$!
wait_for_load 500
ask "kill the holder"
wait $loading || fail "the first load"
say "the first load is verified"
ask "pause $(longest_write_ms first) 0"

# The device survives when the agent is killed. A new agent takes over, even if no connection is
# left.
kill -9 $agent
load second &
loading=$!
wait_for_load 500
ask "end the holder without an agent"
usleep 1000000
start_agent
wait $loading || fail "the second load"
# This pause includes the start of a new agent, which depends on the speed of the emulation.
ask "pause $(longest_write_ms second) $start_ms"

# The holder stops, and the kernel resends its requests elsewhere. When the holder resumes, the old
# requests are still in its sockets.
rewrite /dev/nbd0 &
writing=$!
wait_for_load 500
ask "stop the holder"
wait_for_load 500
ask "wake it"
wait_for_load 500
usleep 1000000
kill $writing; wait $writing || fail "an old write came back"
end_agent
say "detached"

# Detaching waits while nothing serves the device, and says why.
start_agent
kill -9 $agent
ask "kill the holder without an agent"
qbd detach /dev/nbd0 2>/tmp/said &
detaching=$!
i=0
until grep -q "run qbd attach again" /tmp/said; do
    i=$((i + 1))
    [ $i -lt 1200 ] && [ -d /proc/$detaching ] ||
        fail "qbd detach without a front end says: $(cat /tmp/said)"
    usleep 100000
done
start_agent
wait $detaching || fail "qbd detach says: $(cat /tmp/said)"
wait $agent || fail "the agent ended with $?"
say "detached when it was served again"

# By force while somebody has it open: neither this agent nor the next one brings it back to life.
wants=/etc/systemd/system/multi-user.target.wants
mkdir -p $wants && : >$wants/qbd-attach@vol0.service
start_agent
exec 9<>/dev/nbd0
qbd detach --force /dev/nbd0 2>/tmp/said || fail "qbd detach --force: $(cat /tmp/said)"
grep -q "now get I/O errors" /tmp/said || fail "it says: $(cat /tmp/said)"
grep -q "systemctl disable qbd-attach@vol0" /tmp/said ||
    fail "it says nothing of the next boot: $(cat /tmp/said)"
wait $agent || fail "the agent ended with $?"
restore
refused "detached by force" qbd attach vol0 /dev/nbd0 --shared --foreground
dd if=/dev/zero of=/dev/nbd0 bs=4096 count=1 seek=1000 conv=fsync,notrunc 2>/tmp/said &&
    fail "it can be written to still"
exec 9>&-
i=0
while [ -e /sys/block/nbd0/pid ]; do
    i=$((i + 1))
    [ $i -lt 1200 ] || fail "the device is still attached"
    usleep 100000
done
say "detached by force"

start_agent
load second --verify_only
end_agent
cat /tmp/agent
say "all good"
