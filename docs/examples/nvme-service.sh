#!/bin/sh -e
# SPDX-License-Identifier: Apache-2.0
# Creates a volume and its NVMe/TCP service (docs/guide/services.md). The empty subsystem exists on
# all hosts, because Debian's agent cannot remove one that names its clients.

qbd volume create fast 10G
nqn=nqn.2026-01.org.example:fast

crm configure load update - <<END
primitive fast-subsystem nvmet-subsystem params nqn=$nqn serial=fast \
    allowed_initiators=nqn.2026-01.org.example:client op monitor interval=30s
clone fast-subsystems fast-subsystem meta interleave=true
primitive fast-volume ocf:qbd:volume params volume=fast \
    op stop timeout=24h op monitor interval=10s
primitive fast-namespace nvmet-namespace params nqn=$nqn backing_path=/dev/qbd/fast \
    uuid=$(cat /proc/sys/kernel/random/uuid) op stop timeout=24h op monitor interval=30s
primitive fast-port nvmet-port params nqns=$nqn addr=0.0.0.0 \
    op stop timeout=24h op monitor interval=30s
primitive fast-address IPaddr2 params ip=192.0.2.104 op monitor interval=30s
group fast fast-volume fast-namespace fast-port fast-address
order fast-order Mandatory: fast-subsystems fast
colocation fast-place inf: fast fast-subsystems
END
