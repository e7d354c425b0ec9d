# SPDX-License-Identifier: Apache-2.0
# Each fuzzer is one program. With the preset `fuzz`, libFuzzer drives it. Otherwise replay.c runs
# its corpus and some inputs derived from it. See "Fuzzers" in docs/internals/testing.md.
if(NOT TARGET nbd_harness)
  return() # without cmocka: they use the unit tests' harnesses
endif()
add_library(fuzz_frames STATIC frames.c)
target_link_libraries(fuzz_frames PUBLIC qbd_base)

add_custom_target(fuzzers)

# fuzzer(NAME MUTANTS LIBRARIES...): as many new inputs as the tests try
function(fuzzer name mutants)
  add_executable(fuzz_${name} fuzz_${name}.c)
  target_link_libraries(fuzz_${name} PRIVATE ${ARGN})
  add_dependencies(fuzzers fuzz_${name})
  set(corpus ${CMAKE_CURRENT_SOURCE_DIR}/corpus/${name})
  if(QBD_FUZZ)
    target_link_options(fuzz_${name} PRIVATE -fsanitize=fuzzer)
    add_test(NAME fuzz/${name} COMMAND fuzz_${name} -runs=0 ${corpus})
  else()
    target_sources(fuzz_${name} PRIVATE replay.c)
    add_test(NAME fuzz/${name} COMMAND fuzz_${name} --mutants ${mutants} ${corpus})
  endif()
  set_tests_properties(fuzz/${name} PROPERTIES LABELS fuzz TIMEOUT 300
    ENVIRONMENT CMOCKA_TEST_ABORT=1)
endfunction()

fuzzer(wire 20000 fuzz_frames)
fuzzer(book 10000 qbd_base)
fuzzer(catalog 10000 qbd_manager)
fuzzer(schedule 10000 qbd_manager)
fuzzer(attachment 5000 qbd_tools)
fuzzer(export_name 20000 qbd_nbdserver)
fuzzer(nbd_handshake 1000 nbd_harness)
fuzzer(nbd_transmit 1000 nbd_harness)
fuzzer(tls 1000 nbd_harness)
fuzzer(wal 100 wal_harness)
fuzzer(store 60 store_harness)
fuzzer(replica 50 fuzz_frames replica_harness)
fuzzer(link 100 fuzz_frames volume_harness)
fuzzer(operator 25 fuzz_frames volume_harness)
fuzzer(join_token 10000 qbd_base)
fuzzer(csr 500 qbd_base)
fuzzer(http_request 10000 qbd_http)
fuzzer(backup_manifest 5000 qbd_tools)
fuzzer(backup_map 5000 qbd_tools)
fuzzer(backup_object 2000 qbd_tools)
fuzzer(s3_xml 5000 qbd_tools)
