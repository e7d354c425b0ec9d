# Every test_*.c is one cmocka program: unit/test_*. What several of them share is a library below.

# harness(NAME SOURCES... USES LIBRARIES...)
function(harness name)
  cmake_parse_arguments(PARSE_ARGV 1 arg "" "" "USES")
  add_library(${name} STATIC ${arg_UNPARSED_ARGUMENTS})
  target_link_libraries(${name} PUBLIC ${arg_USES} PkgConfig::CMOCKA)
endfunction()

harness(record record.c USES qbd_sim)
harness(wire_samples wire_samples.c USES record)
harness(nbd_harness nbd_harness.c ${CMAKE_SOURCE_DIR}/tests/nbd/memory_export.c USES qbd_nbdserver qbd_sim)
harness(volume_harness volume_harness.c byte_history.c fake_replica.c USES qbd_nbdserver record)
harness(wal_harness wal_harness.c wal_recovery.c USES qbd_replica qbd_sim)
harness(store_harness store_harness.c store_random.c store_audit.c copy_harness.c large_harness.c USES qbd_replica qbd_sim)
harness(replica_harness replica_harness.c USES qbd_replica record)
# consensus: a cluster of real acceptors and proposers in one process
harness(px_cluster px_cluster.c px_message.c px_node.c px_copy.c px_front.c USES qbd_consensus)

# unit_tests(PATTERNS... USES LIBRARIES...): test_PATTERN.c that no line before has taken
set(taken "")
function(unit_tests)
  cmake_parse_arguments(PARSE_ARGV 0 arg "" "" "USES")
  foreach(pattern ${arg_UNPARSED_ARGUMENTS})
    file(GLOB names CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} test_${pattern}.c)
    list(REMOVE_ITEM names ${taken})
    if(NOT names)
      message(FATAL_ERROR "tests/unit: nothing is called test_${pattern}.c")
    endif()
    list(APPEND taken ${names})
    foreach(source ${names})
      string(REGEX REPLACE "\\.c$" "" name ${source})
      add_executable(${name} ${source})
      target_link_libraries(${name} PRIVATE ${arg_USES} PkgConfig::CMOCKA)
      add_test(NAME unit/${name} COMMAND ${name})
      set_tests_properties(unit/${name} PROPERTIES LABELS unit TIMEOUT 300)
    endforeach()
  endforeach()
  set(taken ${taken} PARENT_SCOPE)
endfunction()

unit_tests(uring_conn uring_team tls* USES qbd_tools) # qbd pki's code makes their certificates
unit_tests(buf config crc32c entry error log spin timer uring* USES qbd_base)
unit_tests(wire* USES wire_samples)
unit_tests(simio simnet simmove USES qbd_sim)

unit_tests(paxos acceptor* proposer* USES qbd_consensus)
unit_tests(explore histories USES px_cluster)

unit_tests(datadir reports USES qbd_replica)
unit_tests(superblock USES qbd_replica qbd_sim)
unit_tests(wal* USES wal_harness)
unit_tests(store* checkpoint copy* write_pace USES store_harness)
unit_tests(replica* USES replica_harness)

unit_tests(block_lock USES qbd_nbdserver)
unit_tests(nbd_* USES nbd_harness)
unit_tests(volume* USES volume_harness PkgConfig::JANSSON)
unit_tests(service team relay USES volume_harness nbd_harness PkgConfig::JANSSON)
unit_tests(rebuild USES qbd_nbdserver qbd_replica qbd_sim)

unit_tests(health metrics* bench* histogram client disk_user rebuild_* USES qbd_tools)
target_compile_definitions(test_metrics PRIVATE QBD_DOCS="${CMAKE_SOURCE_DIR}/docs")

file(GLOB names CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} test_*.c)
list(REMOVE_ITEM names ${taken})
if(names)
  message(FATAL_ERROR "tests/unit/CMakeLists.txt does not say what these link to: ${names}")
endif()

