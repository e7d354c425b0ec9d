# In the guest: see test_tls_offload.py.
cd /tmp
if [ "$UPDATES_KEYS" = 0 ]; then
    test_uring_conn "tls: keys_*" || fail "on a kernel that takes one key alone"
    export QBD_ONE_KEY=1
fi
test_uring_conn "tls: *" || fail "with the kernel's TLS"
cat /proc/net/tls_stat
