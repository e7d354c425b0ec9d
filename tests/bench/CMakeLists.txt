# SPDX-License-Identifier: Apache-2.0
# Benchmarks are run by hand (docs/guide/performance.md). These tests check only that the scripts
# still work, and that the death of a replica stalls no client.
if(NOT LIBNBD_FOUND)
  return()
endif()

python_test(bench/kill_pause 600 kill_pause.py)
set(environment
  QBD_BIN=${CMAKE_BINARY_DIR}/bin QBD_SCALE=${QBD_TEST_SCALE} PYTHONDONTWRITEBYTECODE=1)
set_tests_properties(bench/kill_pause PROPERTIES ENVIRONMENT "${environment}")
set(places --bin ${CMAKE_BINARY_DIR}/bin --dir ${CMAKE_CURRENT_BINARY_DIR})
python_test(bench/compare_runs 600 compare --drain 0 --runtime 0.3 --rounds 1 --short-rounds 2
  --size 64M --volume-size 64M --rows w1,mixed,sr,w4v
  --servers qbd,qbd-spin,qbd-tcp,qbd-tls,qemu-nbd,nbdkit
  --out ${CMAKE_CURRENT_BINARY_DIR}/compare.out ${places})
set_tests_properties(bench/kill_pause bench/compare_runs PROPERTIES LABELS bench)

add_library(fio_tls MODULE fio_tls.c)
target_link_libraries(fio_tls PRIVATE PkgConfig::LIBNBD)
set_target_properties(fio_tls PROPERTIES LIBRARY_OUTPUT_DIRECTORY ${CMAKE_RUNTIME_OUTPUT_DIRECTORY})

foreach(name slow_replica memory)
  python_test(bench/${name}_runs 600 ${name}.py)
  set_tests_properties(bench/${name}_runs PROPERTIES LABELS bench
    ENVIRONMENT "${environment};QBD_SECONDS=0.25;QBD_ROUNDS=1;QBD_MINUTES=0.2;QBD_SIZE=256M")
endforeach()
