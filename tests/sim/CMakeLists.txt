# SPDX-License-Identifier: Apache-2.0
# The simulated implementation of the I/O boundary. Unit tests use it too.
add_library(qbd_sim STATIC
  world/cache.c world/capacity.c world/conn.c world/dev.c world/disk.c world/msg_queue.c
  world/net.c world/reactor.c world/space.c world/world.c)
target_link_libraries(qbd_sim PUBLIC qbd_base)

# qbd-sim runs a whole cluster. It includes the logic of `qbd status`.
add_executable(qbd-sim main.c
  campaign.c cluster.c compare.c daemon.c memory.c peek.c run.c shrink.c stats.c tool.c trace.c
  checks/audit.c checks/checks.c checks/disk.c checks/frontend.c checks/groups.c checks/history.c
  checks/image.c checks/members.c checks/memory.c checks/messages.c checks/model.c checks/reads.c
  checks/resync.c checks/slots.c checks/status.c checks/views.c checks/wal.c checks/wide.c
  checks/deletions.c checks/witness.c
  faults/alter.c faults/atlas.c faults/disk.c faults/faults.c faults/full.c faults/guests.c
  faults/lost.c faults/net.c faults/restore.c faults/scenario.c faults/scene.c faults/storage.c
  faults/recovery.c faults/storm.c faults/wide.c faults/witness.c
  load/clients.c load/daemons.c load/isolation.c load/run.c load/shares.c load/storms.c
  load/slow_link.c
  managed/checker.c managed/clients.c managed/daemons.c managed/faults.c managed/operator.c
  managed/hypervisors.c managed/last_copy.c managed/trash.c
  managed/family.c managed/lasting.c managed/pins.c managed/run.c managed/witness.c
  workload/cells.c workload/clone_client.c workload/members.c workload/nbd_client.c
  workload/operators.c workload/mover.c workload/requests.c workload/resizes.c
  workload/side_groups.c workload/snapshot_operator.c workload/snapshot_reader.c
  workload/snapshot_work.c workload/client_host.c workload/guest.c workload/workload.c)
target_link_libraries(qbd-sim PRIVATE qbd_sim qbd_replica qbd_nbdserver qbd_manager)
# The campaign runs fixed seeds, and sim/fresh runs seeds derived from the commit. A sanitizer build
# is ten times slower.
set(campaign 1..300)
set(fresh 100) # percent of QBD_FRESH_SEEDS
set(some 1..120)
set(few 1..30)
if(QBD_SANITIZE)
  set(campaign 201..220)
  set(fresh 10)
  set(some 1..6)
  set(few 1..2)
endif()
add_test(NAME sim/campaign COMMAND qbd-sim --seeds ${campaign} --jobs 2)
add_test(NAME sim/fresh COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/fresh $<TARGET_FILE:qbd-sim>
  ${CMAKE_SOURCE_DIR} ${fresh} --jobs 2 --stats)
add_test(NAME sim/beyond COMMAND qbd-sim --beyond --seeds ${campaign} --jobs 2)
add_test(NAME sim/members COMMAND qbd-sim --scenario members --seeds ${some} --jobs 2)
add_test(NAME sim/resize COMMAND qbd-sim --scenario resize --seeds ${some} --jobs 2)
add_test(NAME sim/restore COMMAND qbd-sim --scenario restore --seeds ${some} --jobs 2)
add_test(NAME sim/stamps COMMAND qbd-sim --scenario stamps --seeds ${some} --jobs 2)
add_test(NAME sim/lost COMMAND qbd-sim --scenario lost --seeds ${some} --jobs 2)
add_test(NAME sim/full COMMAND qbd-sim --scenario full --seeds ${few} --jobs 2)
add_test(NAME sim/snapshots COMMAND qbd-sim --scenario snapshots --seeds ${some} --jobs 2)
add_test(NAME sim/wide COMMAND qbd-sim --scenario wide --seeds ${few} --jobs 2)
add_test(NAME sim/guests COMMAND qbd-sim --scenario guests --seeds ${some} --jobs 2)
add_test(NAME sim/status COMMAND qbd-sim --scenario status --seeds ${some} --jobs 2)
add_test(NAME sim/threads COMMAND qbd-sim --threads --seeds ${some} --jobs 2)
add_test(NAME sim/beyond_resync COMMAND qbd-sim --beyond --scenario resync --seeds ${some} --jobs 2)
add_test(NAME sim/managers COMMAND qbd-sim --managers --seeds ${some} --jobs 2)
add_test(NAME sim/managers_beyond COMMAND qbd-sim --managers --beyond --seeds ${few} --jobs 2)
add_test(NAME sim/fresh_managers COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/fresh $<TARGET_FILE:qbd-sim>
  ${CMAKE_SOURCE_DIR} ${fresh} --managers --jobs 2)
add_test(NAME sim/load COMMAND qbd-sim --load --seeds 12..23 --jobs 2)
add_test(NAME sim/load_variants COMMAND qbd-sim --load --seeds 24..131 --jobs 2)
add_test(NAME sim/load_storm COMMAND qbd-sim --load=storm --seeds 1..3 --jobs 2)
add_test(NAME sim/load_peer_storm COMMAND qbd-sim --load=peer-storm --seeds 1..2 --jobs 2)
add_test(NAME sim/load_slow_link COMMAND qbd-sim --load=slow-link --seeds 1..2 --jobs 2)
set_tests_properties(sim/load sim/load_variants sim/load_storm sim/load_peer_storm
  sim/load_slow_link
  sim/managers sim/managers_beyond sim/fresh_managers
  sim/campaign sim/fresh sim/beyond sim/members sim/resize sim/lost sim/restore
  sim/full sim/snapshots sim/status sim/threads sim/beyond_resync sim/stamps sim/guests sim/wide
  PROPERTIES LABELS sim TIMEOUT 900 PROCESSORS 2)
# Their length depends on QBD_FRESH_SEEDS.
set_tests_properties(sim/fresh sim/fresh_managers PROPERTIES TIMEOUT 86400)
if(QBD_SANITIZE)
  add_test(NAME sim/same_history COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/same_history
    $<TARGET_FILE:qbd-sim> ${CMAKE_SOURCE_DIR}/build/release 1..12)
  add_test(NAME sim/same_history_members COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/same_history
    $<TARGET_FILE:qbd-sim> ${CMAKE_SOURCE_DIR}/build/release 1..4 --scenario members)
  set_tests_properties(sim/same_history sim/same_history_members PROPERTIES
    LABELS sim TIMEOUT 600 SKIP_RETURN_CODE 77)
endif()
set_property(DIRECTORY APPEND PROPERTY
  CMAKE_CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/regressions)
file(STRINGS regressions regressions REGEX "^[^#]")
foreach(line ${regressions})
  if(NOT line MATCHES " --reach ")
    message(FATAL_ERROR "A regression without --reach could pass without testing anything: ${line}")
  endif()
  separate_arguments(words UNIX_COMMAND "${line}")
  list(POP_FRONT words name)
  add_test(NAME sim/regression/${name} COMMAND qbd-sim ${words})
  set_tests_properties(sim/regression/${name} PROPERTIES LABELS sim TIMEOUT 300)
endforeach()
