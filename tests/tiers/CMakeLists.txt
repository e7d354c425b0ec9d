# SPDX-License-Identifier: Apache-2.0
# Assigns every test to one tier of tools/check, as a label such as tier-quick.
#
# The first row that matches a test's name applies; * matches any text. The next three columns give
# the tier in the release build, the debug build (ASan and UBSan) and the tsan build. A dash means
# that the test does not run in that build. The last column is a rough duration in seconds: ctest
# starts long tests first. The configuration fails if a test matches no row, or if a row without *
# names no test.
set(rows
  # test                        release  debug    tsan  seconds
  "lint/tidy                    full     -        -     80"
  "lint/format                  full     -        -     15"
  "lint/python_format           full     -        -     15"
  "lint/new_files               full     -        -     20"
  "lint/workflows               full     -        -     1"
  "lint/symbols                 quick    full     -     1"
  "lint/*                       quick    -        -     5"
  "tiers/resume                 quick    -        -     5"
  "tiers/scripts                quick    -        -     5"
  "mutants/stale*               quick    -        -     1"
  "mutants/*                    nightly  -        -     1200"
  "unit/base/test_uring_conn    quick    full  nightly  4"
  "unit/base/test_uring_threads quick    full     full  4"
  "unit/tools/test_reader       quick    full     full  2"
  "unit/tools/*_backup_faults   full     nightly  -     20"
  "unit/manager/*_schedule_year full     nightly  -     6"
  "unit/*/test_site_steps       quick    full     -     2"
  "unit/*/test_mirror_campaign  nightly  -        -     90"
  "unit/manager/mirror/*        full     nightly  -     30"
  "unit/replica/test_export     full     nightly  -     12"
  "unit/*/test_store_checkpoint quick    nightly  -     15"
  "unit/*/test_store_large      quick    nightly  -     10"
  "unit/*/test_nbd_transmit     quick    nightly  -     15"
  "unit/*/test_list_jobs        full     nightly  -     40"
  "unit/manager/test_jobs       full     nightly  -     10"
  "unit/manager/test_last_copy  quick    nightly  -     10"
  "unit/manager/test_locality   quick    nightly  -     10"
  "unit/manager/test_two_copies quick    nightly  -     10"
  "unit/replica/*               quick    full     -     5"
  "unit/*                       quick    full     -     2"
  "fuzz/*                       quick    full     -     1"
  "nbd/unix/*                   quick    -        -     1"
  "nbd/*                        full     -        -     1"
  "sim/campaign                 quick    full     -     60"
  "sim/managers                 quick    full     -     20"
  "sim/fresh*                   nightly  nightly  -     300"
  "sim/load                     full     nightly  -     10"
  "sim/shared_buffers           full     nightly  -     10"
  "sim/shared_coded             full     nightly  -     2"
  "sim/load_*                   nightly  -        -     60"
  "sim/beyond                   full     nightly  -     30"
  "sim/chained*                 nightly  nightly  -     30"
  "sim/erasure_*                nightly  nightly  -     30"
  "sim/*                        full     full     -     20"
  "failures/sample              full     -        -     90"
  "failures/conditions          full     -        -     30"
  "failures/all                 nightly  -        -     180"
  "plan/years_100               quick    -        -     9"
  "plan/width                   nightly  -        -     3"
  "plan/years_1000              nightly  -        -     200"
  "monitoring/*                 nightly  -        -     30"
  "model/test_chunk_model       quick    full     -     5"
  "model/*                      nightly  -        -     120"
  "cluster/kill_each            quick    nightly  -     30"
  "cluster/kill_all             quick    nightly  -     30"
  "cluster/rebuild              quick    -        -     50"
  "cluster/backup               quick    nightly  -     15"
  "cluster/threads              full     nightly  full  30"
  "cluster/shards               full     nightly  full  30"
  "cluster/bench                full     nightly  -     50"
  "cluster/hangup               full     nightly  -     15"
  "cluster/metrics              full     nightly  -     40"
  "cluster/limits               full     nightly  -     10"
  "cluster/never_blocks         full     nightly  -     10"
  "cluster/storage_lost         full     nightly  -     10"
  "cluster/tls                  full     nightly  -     50"
  "cluster/plain                full     nightly  -     30"
  "cluster/shared_reads         full     nightly  -     30"
  "cluster/two_frontends        full     nightly  -     25"
  "cluster/api                  full     nightly  -     15"
  "cluster/interfaces           full     nightly  -     25"
  "cluster/trust                full     nightly  -     70"
  "cluster/config               full     nightly  -     12"
  "cluster/access_changes       full     nightly  -     8"
  "cluster/logins               quick    nightly  -     8"
  "cluster/web_network          full     nightly  -     12"
  "cluster/events               full     nightly  -     30"
  "cluster/browser              nightly  -        -     35"
  "cluster/page_failures        full     -        -     60"
  "cluster/protections          nightly  -        -     200"
  "cluster/terminal             nightly  -        -     25"
  "cluster/four_hosts           full     -        -     70"
  "cluster/locality             nightly  -        -     40"
  "cluster/libvirt_decisions    nightly  -        -     10"
  "cluster/demo                 full     -        -     90"
  "cluster/guide_output         nightly  -        -     60"
  "cluster/doctor               nightly  -        -     5"
  "cluster/doctor_paths         nightly  -        -     20"
  "cluster/other_systems        nightly  -        -     20"
  "cluster/slow_link            nightly  -        -     15"
  "cluster/chained_writes       nightly  -        -     60"
  "cluster/support_bundle       nightly  nightly  -     12"
  "cluster/restored             full     nightly  -     40"
  "cluster/full                 full     -        -     100"
  "cluster/full_replica         full     -        -     60"
  "cluster/memory               release  -        -     620"
  "cluster/large_disks          release  -        -     1800"
  "cluster/power_cuts           nightly  -        -     300"
  "cluster/power_cuts_planted   nightly  -        -     40"
  "cluster/returned_drive       nightly  -        -     40"
  "cluster/records              nightly  -        -     20"
  "cluster/many_attachments     nightly  -        -     200"
  "cluster/many_groups          nightly  -        -     45"
  "cluster/socket_clients       nightly  -        -     25"
  "cluster/backup_history       full     nightly  -     5"
  "cluster/backup_limits        nightly  -        -     40"
  "cluster/backup_open_guide    nightly  -        -     120"
  "cluster/backup_restore       nightly  nightly  -     25"
  "cluster/import_*             nightly  -        -     90"
  "cluster/moving_guide         nightly  -        -     60"
  "cluster/backup_hostile       nightly  -        -     40"
  "cluster/backup_intruder      nightly  -        -     20"
  "cluster/backup_places        nightly  -        -     20"
  "cluster/restore_choices      nightly  -        -     60"
  "cluster/restore_outdated     nightly  -        -     60"
  "cluster/repeated             nightly  nightly  -     20"
  "cluster/shrink_undo          full     nightly  -     6"
  "cluster/shrink_contents      nightly  nightly  -     15"
  "cluster/restore_cluster      nightly  nightly  -     25"
  "cluster/restore_cluster_s3   nightly  -        -     200"
  "cluster/restore_page         nightly  -        -     20"
  "cluster/completion           full     -        -     8"
  "cluster/schedule             full     nightly  -     25"
  "cluster/default_backups      nightly  -        -     90"
  "cluster/snapshot_postgres    nightly  -        -     100"
  "cluster/together             nightly  nightly  -     20"
  "cluster/together_postgres    nightly  -        -     120"
  "cluster/recipes              nightly  -        -     150"
  "cluster/pacemaker            nightly  -        -     600"
  "cluster/resource_agent       nightly  -        -     250"
  "cluster/rollback_faults      nightly  -        -     40"
  "cluster/snapshot_space       nightly  -        -     60"
  "cluster/jobs                 nightly  -        -     30"
  "cluster/wide                 nightly  -        -     90"
  "cluster/wide_commands        nightly  -        -     60"
  "cluster/witness              full     nightly  -     70"
  "cluster/witness_*            nightly  -        -     90"
  "cluster/erasure              full     nightly  -     30"
  "cluster/erasure_*            nightly  -        -     90"
  "cluster/thin                 nightly  -        -     60"
  "cluster/clients              full     -        -     70"
  "cluster/needs_resync_thin    full     -        -     45"
  "cluster/membership           full     -        -     50"
  "cluster/local                full     -        -     60"
  "cluster/health               full     -        -     45"
  "cluster/wiped                full     -        -     35"
  "cluster/mirror               full     nightly  -     45"
  "cluster/mirror_trial         full     -        -      5"
  "cluster/mirror_*             nightly  -        -     120"
  "cluster/adopt                nightly  -        -     40"
  "cluster/copied_disk          nightly  -        -     70"
  "cluster/drive_identity       nightly  -        -     15"
  "cluster/log_limit            full     -        -     4"
  "cluster/pasted_text          full     -        -     4"
  "cluster/playbook             nightly  -        -     80"
  "cluster/secrets              nightly  -        -     60"
  "cluster/sealed_tokens        nightly  -        -     60"
  "cluster/erased_disk          nightly  -        -     60"
  "cluster/volatile_disk        nightly  -        -     15"
  "cluster/client_host          nightly  -        -     100"
  "cluster/remote_clients       nightly  -        -     30"
  "cluster/copied_machine       nightly  -        -     90"
  "cluster/migrations           nightly  -        -     60"
  "cluster/cut_off_writers      nightly  -        -     95"
  "cluster/old_hosts            nightly  -        -     60"
  "cluster/late_host            nightly  -        -     60"
  "cluster/lost_managers        nightly  -        -     90"
  "cluster/join                 full     -        -     40"
  "cluster/renew                full     -        -     45"
  "cluster/recover_resync       nightly  -        -     25"
  "cluster/recover              full     -        -     35"
  "cluster/rehearsals           nightly  -        -     180"
  "cluster/silent_paths         nightly  -        -     90"
  "cluster/names                nightly  -        -     60"
  "cluster/stable_address       nightly  -        -     10"
  "cluster/other_users          full     -        -     3"
  "cluster/heal                 full     -        -     35"
  "cluster/diverged             full     -        -     35"
  "cluster/rolling_restart      full     -        -     65"
  "cluster/keys                 nightly  -        -     80"
  "cluster/pause                full     -        -     35"
  "cluster/*                    full     -        -     25"
  "compat/formats               quick    -        -     1"
  "compat/stored_cluster        full     -        -     50"
  "compat/mirror_*              nightly  -        -     90"
  "compat/upgrade_*             nightly  -        -     300"
  "chaos/short                  full     -        -     150"
  "chaos/mirror                 release  -        -     1900"
  "chaos/hour*                  release  -        -     3600"
  "kernel/ext4                  full     -        -     120"
  "kernel/exclusive             nightly  -        -     60"
  "kernel/interrupted_writes*   nightly  -        -     600"
  "kernel/libvirt_hook          release  -        -     460"
  "kernel/*                     nightly  -        -     120"
  "proxmox/storage              full     -        -     30"
  "proxmox/second_site          nightly  -        -     30"
  "proxmox/*                    release  -        -     300"
  "csi/grpc                     quick    full     full  5"
  "csi/kubelet                  nightly  -        -     240"
  "csi/pods                     nightly  -        -     900"
  "csi/pods_admission           nightly  -        -     300"
  "csi/pods_backups             nightly  -        -     400"
  "csi/pods_devices             release  -        -     900"
  "csi/pods_upgrade             release  -        -     600"
  "csi/two_nodes                release  -        -     1300"
  "csi/shared_files             release  -        -     1400"
  "csi/shares                   nightly  -        -     150"
  "csi/claims                   nightly  -        -     30"
  "csi/nfs_relay                nightly  nightly  -     60"
  "csi/controller               nightly  -        -     400"
  "csi/failover                 nightly  -        -     180"
  "csi/node                     nightly  -        -     500"
  "csi/growth                   nightly  -        -     200"
  "csi/encrypted                nightly  -        -     200"
  "csi/second_site              nightly  -        -     90"
  "csi/chart                    full     -        -     50"
  "csi/nomad                    full     -        -     30"
  "csi/*                        full     -        -     60"
  "package/debian13_clients     full     -        -     60"
  "package/firewalls            nightly  -        -     150"
  "package/image                nightly  -        -     150"
  "package/readme               nightly  -        -     600"
  "package/nbd_client*          nightly  -        -     600"
  "package/stock_client_*       nightly  -        -     600"
  "package/portable_guest       release  -        -     600"
  "package/portable_*           nightly  -        -     200"
  "package/arm64                release  -        -     900"
  "package/devices              release  -        -     700"
  "package/drives               release  -        -     900"
  "package/services             release  -        -     3600"
  "package/systemd              release  -        -     1500"
  "package/upgrade_*            release  -        -     1500"
  "package/*                    release  -        -     240"
  "bench/*                      nightly  -        -     30")

add_test(NAME tiers/resume COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/test_resume.py)
add_test(NAME tiers/scripts COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/test_scripts.py)
set_tests_properties(tiers/resume tiers/scripts PROPERTIES TIMEOUT 600)

if(QBD_FUZZ OR QBD_COVERAGE)
  return() # tests/fuzz/run and tools/coverage choose what runs in these builds
elseif(QBD_SANITIZE STREQUAL "thread")
  set(column 3)
elseif(QBD_SANITIZE)
  set(column 2)
else()
  set(column 1)
endif()

function(list_tests directory result)
  get_property(tests DIRECTORY ${directory} PROPERTY TESTS)
  get_property(children DIRECTORY ${directory} PROPERTY SUBDIRECTORIES)
  foreach(child ${children})
    list_tests(${child} more)
    list(APPEND tests ${more})
  endforeach()
  set(${result} ${tests} PARENT_SCOPE)
endfunction()

# The target tier-TIER builds the programs that the tier's tests run. The release build is always
# built whole, so this covers only the suites that also run under sanitizers.
function(add_programs tier test)
  if(test MATCHES "^(unit.*|model)/(test_.*)")
    add_dependencies(tier-${tier} ${CMAKE_MATCH_2})
  elseif(test MATCHES "^fuzz/(.*)")
    add_dependencies(tier-${tier} fuzz_${CMAKE_MATCH_1})
  elseif(test MATCHES "^sim/")
    add_dependencies(tier-${tier} qbd-sim)
  elseif(test STREQUAL "csi/grpc")
    add_dependencies(tier-${tier} stub-csi)
  elseif(test MATCHES "^cluster/(interfaces|trust)$")
    add_dependencies(tier-${tier} product sample-frames)
  elseif(test MATCHES "^csi/")
    add_dependencies(tier-${tier} qbd-csi qbd qbd-manager qbd-replica qbd-nbdserver)
  elseif(test MATCHES "^cluster/")
    add_dependencies(tier-${tier} qbd qbd-manager qbd-replica qbd-nbdserver)
  endif()
endfunction()

foreach(tier quick full nightly release)
  add_custom_target(tier-${tier})
endforeach()

list_tests(${CMAKE_SOURCE_DIR} unassigned)
set(script "")
foreach(row ${rows})
  separate_arguments(row)
  list(REMOVE_ITEM row "")
  list(GET row 0 pattern)
  list(GET row ${column} tier)
  list(GET row 4 seconds)
  string(REPLACE "*" ".*" regex "^${pattern}$")
  set(tests ${unassigned})
  list(FILTER tests INCLUDE REGEX "${regex}")
  list(FILTER unassigned EXCLUDE REGEX "${regex}")
  if(tier STREQUAL "-" AND NOT column EQUAL 1)
    continue()
  elseif(NOT TARGET tier-${tier})
    message(FATAL_ERROR "tests/tiers: '${tier}' in the row ${pattern} is not a tier")
  elseif(NOT tests AND NOT pattern MATCHES "[*]" AND CMOCKA_FOUND AND LIBNBD_FOUND)
    message(FATAL_ERROR "tests/tiers: there is no test ${pattern}; rename or remove its row")
  endif()
  foreach(test ${tests})
    add_programs(${tier} ${test})
    string(APPEND script
      "set_tests_properties(${test} PROPERTIES LABELS tier-${tier} COST ${seconds})\n")
  endforeach()
endforeach()
if(unassigned)
  message(FATAL_ERROR "tests/tiers: these tests have no tier; add a row for them: ${unassigned}")
endif()

# CMake 3.25 cannot set properties of tests in other directories, but ctest can, and it adds these
# labels to the existing ones. That is why this directory must be added last.
file(WRITE ${CMAKE_CURRENT_BINARY_DIR}/tiers.cmake "${script}")
set_property(DIRECTORY PROPERTY TEST_INCLUDE_FILES ${CMAKE_CURRENT_BINARY_DIR}/tiers.cmake)
