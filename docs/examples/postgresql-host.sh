#!/bin/sh -e
# SPDX-License-Identifier: Apache-2.0
# Installs PostgreSQL on a host (docs/guide/services.md). The wrapper makes a start fail as soon as
# the server exits. Without it, Debian's agent would wait for the whole start timeout, which must be
# long enough for a crash recovery.

apt install postgresql
systemctl disable --now postgresql
cat >/usr/local/bin/pg_ctl-wait <<END
#!/bin/sh
case "\$*" in *" start") set -- "\$@" --wait --timeout 3600 ;; esac
exec $(pg_config --bindir)/pg_ctl "\$@"
END
chmod 755 /usr/local/bin/pg_ctl-wait
