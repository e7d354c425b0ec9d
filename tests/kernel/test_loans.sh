# In the guest: see test_loans.py.
cd /tmp
test_uring_loan || fail "loans"
test_uring_conn "lending: *" || fail "streams with loans"
