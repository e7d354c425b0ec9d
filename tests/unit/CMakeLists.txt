# SPDX-License-Identifier: Apache-2.0
# The folders mirror the source tree. Each FOLDER/test_NAME.c is one cmocka program, and the test
# unit/FOLDER/test_NAME. Shared harnesses are in tests/lib.

file(GLOB_RECURSE unlisted CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} test_*.c)

set(timeout_s 300)
set(long_timeout_s 1200)
if(CMAKE_CROSSCOMPILING_EMULATOR) # An emulator is about ten times slower.
  set(timeout_s 3000)
  set(long_timeout_s 6000)
endif()

# unit_tests(FOLDER PATTERNS... USES LIBRARIES...) adds each FOLDER/test_PATTERN.c that no earlier
# call has added.
function(unit_tests folder)
  cmake_parse_arguments(PARSE_ARGV 1 arg "" "" "USES")
  foreach(pattern ${arg_UNPARSED_ARGUMENTS})
    string(REPLACE "*" "[a-z_]*" regex "^${folder}/test_${pattern}[.]c$")
    set(sources ${unlisted})
    list(FILTER sources INCLUDE REGEX "${regex}")
    if(NOT sources)
      message(FATAL_ERROR "tests/unit: there is no ${folder}/test_${pattern}.c")
    endif()
    list(REMOVE_ITEM unlisted ${sources})
    foreach(source ${sources})
      get_filename_component(name ${source} NAME_WE)
      add_executable(${name} ${source})
      target_link_libraries(${name} PRIVATE test_runner ${arg_USES})
      add_test(NAME unit/${folder}/${name} COMMAND ${name})
      set_tests_properties(unit/${folder}/${name} PROPERTIES LABELS unit TIMEOUT ${timeout_s})
    endforeach()
  endforeach()
  set(unlisted ${unlisted} PARENT_SCOPE)
endfunction()

unit_tests(base sizing uring_conn uring_threads tls* USES qbd_base)
unit_tests(base discovery gate parse USES qbd_sim)
unit_tests(base/rpc refusal rpc USES qbd_sim)
add_test(NAME sim/load_discovery COMMAND test_gate *_little_traffic)
set_tests_properties(sim/load_discovery PROPERTIES LABELS sim TIMEOUT ${timeout_s})
unit_tests(base buf crc32c entry error fair_queue hash log send_window spin table timer uring*
  USES qbd_base)
unit_tests(base plain USES cluster_rig)
unit_tests(base wire* USES wire_samples)

unit_tests(consensus paxos acceptor* proposer* USES qbd_consensus qbd_base)
unit_tests(consensus explore histories* USES px_cluster)

unit_tests(replica/store store* write_pace USES store_harness)
unit_tests(replica/store/write write_back USES store_harness)
unit_tests(replica/store/repair resync* USES resync_harness)
unit_tests(replica/store/disk datadir USES qbd_replica_store)
unit_tests(replica/store/wal * USES wal_harness)
foreach(layer common disk space map log write)
  unit_tests(replica/store/${layer} * USES module_rig)
endforeach()
unit_tests(replica reports USES qbd_replica)
unit_tests(replica behind catchup repair USES replica_scenario)
unit_tests(replica export recover_pair USES cluster_rig)
unit_tests(replica replica_peers replica_resync USES resync_sources)
unit_tests(replica replica* USES replica_harness)

unit_tests(nbdserver/volume block_lock layout command_rules erasure coded_read USES qbd_nbdserver)
unit_tests(nbdserver/nbd nbd_* USES nbd_harness)
unit_tests(nbdserver/volume volume* USES volume_harness PkgConfig::JANSSON)
unit_tests(nbdserver/service admission snapshot_exports socket_users limiter
  USES fronts PkgConfig::JANSSON)
unit_tests(nbdserver requests labels failover sockets writer_lock USES client_rig)
unit_tests(nbdserver/service service threads USES volume_harness nbd_harness PkgConfig::JANSSON)

unit_tests(tools backup bench* book_refresh histogram client disk_user freeze queue USES qbd_tools)
set_tests_properties(unit/tools/test_freeze PROPERTIES SKIP_RETURN_CODE 77)
unit_tests(tools api_client child closer distro drive_link driver_faults firewall founding sandbox
  scheduler USES qbd_tools)
set_tests_properties(unit/tools/test_drive_link unit/tools/test_sandbox
  PROPERTIES SKIP_RETURN_CODE 77)
unit_tests(tools backup_faults USES backup_world)
set_tests_properties(unit/tools/test_backup_faults PROPERTIES TIMEOUT ${long_timeout_s})
unit_tests(tools reader USES qbd_tools)
target_sources(test_reader PRIVATE
  ${CMAKE_SOURCE_DIR}/tools/nbdkit/reader.c ${CMAKE_SOURCE_DIR}/tools/nbdkit/cache.c)
unit_tests(tools csi_format USES qbd_csi_node)

unit_tests(manager/analysis collector USES qbd_analysis qbd_sim)
unit_tests(manager/analysis health health_witness inventory metrics USES health_rig)
target_compile_definitions(test_metrics PRIVATE QBD_DOCS="${CMAKE_SOURCE_DIR}/docs")

unit_tests(manager/catalog catalog records USES catalog_rig)
unit_tests(manager events logins USES catalog_rig)
unit_tests(manager advice full_disks outages outcomes parts last_copy two_copies USES cluster_rig)
unit_tests(manager jobs USES cluster_rig)
unit_tests(manager attachments coded_volumes locality steps USES cluster_rig)
unit_tests(manager given_up levels tokens USES cluster_rig)
unit_tests(manager/mirror mirror* USES mirror_rig)
foreach(name mirror mirror_faults mirror_lists mirror_orders mirror_space mirror_campaign)
  set_tests_properties(unit/manager/mirror/test_${name} PROPERTIES TIMEOUT ${long_timeout_s})
endforeach()
unit_tests(manager/mirror site_steps USES mirror_rig)
target_compile_definitions(test_site_steps PRIVATE QBD_COMPAT="${CMAKE_SOURCE_DIR}/tests/compat")
unit_tests(manager properties USES cluster_rig)
target_compile_definitions(test_properties PRIVATE QBD_SOURCE="${CMAKE_SOURCE_DIR}")
unit_tests(manager site together turns USES cluster_rig)
unit_tests(manager revocation USES qbd_http cluster_rig)
unit_tests(manager claims rehearsals USES cluster_rig)
unit_tests(manager/schedule template USES cluster_rig)
unit_tests(manager https quota USES qbd_http)
unit_tests(manager status USES qbd_base)
unit_tests(manager rules USES qbd_manager health_rig nbd_harness)
unit_tests(manager schedule schedule_year USES schedule_rig)
unit_tests(manager/plan plan* USES plan_model)

unit_tests(sim simio simnet simmove USES qbd_sim)
unit_tests(sim history)
target_sources(test_history PRIVATE ../sim/checks/history.c)

if(unlisted)
  message(FATAL_ERROR "tests/unit/CMakeLists.txt does not say what these link to: ${unlisted}")
endif()
