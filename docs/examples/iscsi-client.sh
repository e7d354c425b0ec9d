#!/bin/sh -e
# SPDX-License-Identifier: Apache-2.0
# Connects a client to the iSCSI service (docs/guide/services.md). It raises the time for which
# requests wait. By default, they fail after two minutes.

apt install open-iscsi
node='iscsiadm --mode node --targetname iqn.2026-01.org.example:lun --portal 192.0.2.103'
$node --op new
$node --op update --name node.session.auth.authmethod --value CHAP
$node --op update --name node.session.auth.username --value client
$node --op update --name node.session.auth.password --value choose-a-secret
$node --op update --name node.session.timeo.replacement_timeout --value 86400
$node --login
