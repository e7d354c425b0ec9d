# SPDX-License-Identifier: Apache-2.0
# Benchmarks are run by hand (docs/reference/performance.md). These tests check that each row works.
if(NOT LIBNBD_FOUND)
  return()
endif()

function(bench_test name)
  python_test(bench/${name} 900 compare --smoke --seconds 1 --rounds 1 ${ARGN}
    --bin ${CMAKE_BINARY_DIR}/bin --dir ${CMAKE_CURRENT_BINARY_DIR})
  set_tests_properties(bench/${name} PROPERTIES LABELS bench)
endfunction()

bench_test(peers --systems qbd qemu-nbd --chart ${CMAKE_CURRENT_BINARY_DIR}/compare.svg)
bench_test(drives --drives ssd --systems qbd bare)
foreach(row witness wide front-end forwarding io-threads slow-replica snapshots backups sustained
    huge many-volumes mirror erasure erasure-space)
  bench_test(${row} --rows ${row})
endforeach()
