# SPDX-License-Identifier: Apache-2.0
# Benchmarks are run by hand (docs/reference/performance.md). These tests check that the scripts
# still work, that the death of a replica stalls no client, and that memory use does not grow.
if(NOT LIBNBD_FOUND)
  return()
endif()

python_test(bench/kill_pause 600 kill_pause.py)
set(environment
  QBD_BIN=${CMAKE_BINARY_DIR}/bin QBD_SCALE=${QBD_TEST_SCALE} PYTHONDONTWRITEBYTECODE=1)
set_tests_properties(bench/kill_pause PROPERTIES ENVIRONMENT "${environment}")
python_test(bench/compare_runs 600 compare --smoke --seconds 1 --rounds 1
  --systems qbd qemu-nbd --chart ${CMAKE_CURRENT_BINARY_DIR}/compare.svg
  --bin ${CMAKE_BINARY_DIR}/bin --dir ${CMAKE_CURRENT_BINARY_DIR})
python_test(bench/snapshots_runs 600 snapshots --smoke
  --bin ${CMAKE_BINARY_DIR}/bin --dir ${CMAKE_CURRENT_BINARY_DIR})
set_tests_properties(bench/kill_pause bench/compare_runs bench/snapshots_runs
  PROPERTIES LABELS bench)

foreach(name forwarding slow_replica)
  python_test(bench/${name}_runs 600 ${name}.py)
  set_tests_properties(bench/${name}_runs PROPERTIES LABELS bench
    ENVIRONMENT "${environment};QBD_SECONDS=0.25;QBD_ROUNDS=1;QBD_SIZE=256M")
endforeach()

# The script checks growth only in a run of at least 10 minutes.
python_test(bench/memory_runs 1200 memory.py)
set_tests_properties(bench/memory_runs PROPERTIES LABELS bench
  ENVIRONMENT "${environment};QBD_MINUTES=10;QBD_SIZE=256M")

python_test(bench/many_volumes_runs 600 many_volumes.py)
set_tests_properties(bench/many_volumes_runs PROPERTIES LABELS bench
  ENVIRONMENT "${environment};QBD_SECONDS=0.25;QBD_ROUNDS=1;QBD_VOLUMES=40")

python_test(bench/wide_runs 600 wide.py rates huge)
set_tests_properties(bench/wide_runs PROPERTIES LABELS bench ENVIRONMENT "${environment}")
