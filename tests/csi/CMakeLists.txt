# SPDX-License-Identifier: Apache-2.0
# Tests of qbd-csi. They use the helpers of the cluster tests and of the kernel tests.
# csi_test(NAME SECONDS) adds test_NAME.py, with SECONDS as its time limit.
function(csi_test name limit)
  python_test(csi/${name} ${limit} test_${name}.py)
  set(environment ASAN_OPTIONS=detect_leaks=0 QBD_BIN=${CMAKE_BINARY_DIR}/bin
    QBD_SCALE=${QBD_TEST_SCALE} PYTHONDONTWRITEBYTECODE=1)
  set_tests_properties(csi/${name} PROPERTIES LABELS csi ENVIRONMENT "${environment}")
endfunction()

csi_test(grpc 300)
csi_test(protocol 120)
