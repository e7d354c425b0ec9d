#!/bin/sh -e
# SPDX-License-Identifier: Apache-2.0
# Creates a volume and its iSCSI service (docs/guide/services.md). Do not rename lun-unit later,
# because the disk's serial number comes from that name.

qbd volume create lun 10G

crm configure load update - <<END
primitive lun-volume ocf:qbd:volume params volume=lun \
    op stop timeout=24h op monitor interval=10s
primitive lun-target iSCSITarget params implementation=lio-t iqn=iqn.2026-01.org.example:lun \
    portals=192.0.2.103:3260 allowed_initiators=iqn.2026-01.org.example:client \
    incoming_username=client incoming_password=choose-a-secret \
    op stop timeout=24h op monitor interval=30s
primitive lun-unit iSCSILogicalUnit params implementation=lio-t \
    target_iqn=iqn.2026-01.org.example:lun lun=0 path=/dev/qbd/lun \
    op stop timeout=24h op monitor interval=30s
primitive lun-address IPaddr2 params ip=192.0.2.103 op monitor interval=30s
group lun lun-volume lun-target lun-unit lun-address
END
