#!/bin/sh -e
# SPDX-License-Identifier: Apache-2.0
# Installs Pacemaker on a host, and erases its configuration (docs/guide/services.md).

apt install pacemaker crmsh resource-agents jq psmisc
systemctl stop pacemaker corosync
rm -f /var/lib/pacemaker/cib/*
cat >/etc/corosync/corosync.conf <<END
totem {
    version: 2
    cluster_name: services
    token: 5000
    crypto_cipher: aes256
    crypto_hash: sha256
}
quorum {
    provider: corosync_votequorum
}
logging {
    to_syslog: yes
}
nodelist {
$(for n in 1 2 3; do echo "    node {
        name: host-$n
        nodeid: $n
        ring0_addr: 192.0.2.1$n
    }"; done)
}
END
