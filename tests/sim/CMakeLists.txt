# SPDX-License-Identifier: Apache-2.0
# The simulated implementation of the I/O boundary. Unit tests use it too.
add_library(qbd_sim STATIC
  world/cache.c world/capacity.c world/conn.c world/dev.c world/disk.c world/msg_queue.c
  world/net.c world/reactor.c world/shared_memory.c world/space.c world/world.c)
target_link_libraries(qbd_sim PUBLIC qbd_base)

# qbd-sim runs a whole cluster. It includes the logic of `qbd status`.
add_executable(qbd-sim main.c
  campaign.c cluster.c compare.c daemon.c memory.c peek.c run.c shrink.c stats.c tool.c trace.c
  checks/audit.c checks/checks.c checks/disk.c checks/frontend.c checks/groups.c checks/history.c
  checks/image.c checks/members.c checks/memory.c checks/messages.c checks/model.c checks/reads.c
  checks/resync.c checks/slots.c checks/status.c checks/views.c checks/wal.c checks/wide.c
  checks/deletions.c checks/fragments.c checks/steps.c checks/witness.c
  faults/alter.c faults/atlas.c faults/disk.c faults/faults.c faults/full.c faults/guests.c
  faults/lost.c faults/net.c faults/restore.c faults/scenario.c faults/scene.c faults/storage.c
  faults/chain.c faults/recovery.c faults/storm.c faults/wide.c faults/witness.c
  invariants/invariants.c invariants/log.c invariants/map.c invariants/service.c
  invariants/session.c invariants/store.c invariants/volume.c
  load/clients.c load/daemons.c load/isolation.c load/run.c load/shares.c load/storms.c
  load/chain.c load/coded.c load/entries.c load/local.c load/rebuild.c load/returning.c
  load/shared.c load/slow_link.c
  managed/checker.c managed/clients.c managed/daemons.c managed/faults.c managed/operator.c
  managed/hypervisors.c managed/last_copy.c managed/locality.c managed/trash.c
  managed/family.c managed/lasting.c managed/pins.c managed/run.c managed/witness.c
  managed/copies.c managed/writers.c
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

# Turns each section of `marks` into the options reach_NAME.
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS marks)
file(STRINGS marks lines REGEX "^[^#]")
string(REPLACE ";+ " " + " lines "${lines}")
foreach(line IN LISTS lines)
  if(line MATCHES "^\\[(.*)\\]$")
    set(section ${CMAKE_MATCH_1})
    list(APPEND sections sim/${section})
  elseif(NOT QBD_SANITIZE)
    list(APPEND reach_${section} "--reach=${line}")
  endif()
endforeach()

function(campaign name seeds)
  add_test(NAME sim/${name} COMMAND qbd-sim ${ARGN} --seeds ${seeds} --jobs 2 ${reach_${name}})
  set_tests_properties(sim/${name} PROPERTIES LABELS sim TIMEOUT 900 PROCESSORS 2)
endfunction()

campaign(campaign ${campaign})
campaign(beyond ${campaign} --beyond)
campaign(members ${some} --scenario members)
campaign(members_threads ${few} --scenario members --threads)
campaign(rot ${few} --scenario rot --snapshots)
campaign(wide_guests ${few} --scenario guests --wide)
campaign(resize ${some} --scenario resize)
campaign(restore ${some} --scenario restore)
campaign(stamps ${some} --scenario stamps)
campaign(lost ${some} --scenario lost)
campaign(full ${few} --scenario full)
campaign(snapshots ${some} --scenario snapshots)
campaign(wide ${few} --scenario wide)
campaign(guests ${some} --scenario guests)
campaign(status ${some} --scenario status)
campaign(threads ${some} --threads)
campaign(beyond_resync ${some} --beyond --scenario resync)
campaign(erasure ${some} --erasure)
campaign(erasure_loss ${few} --erasure --scenario witness)
campaign(erasure_members ${few} --erasure --scenario members --threads)
campaign(erasure_snapshots ${few} --erasure --scenario snapshots)
campaign(erasure_full ${few} --erasure --scenario full)
campaign(erasure_beyond ${some} --erasure --beyond)
campaign(chained ${few} --chained)
campaign(chained_members ${few} --chained --scenario members)
campaign(managers ${some} --managers)
campaign(managers_writers ${few} --managers --writers)
campaign(managers_beyond ${few} --managers --beyond)
campaign(load 12..23 --load)
campaign(load_variants 24..131 --load)
campaign(load_local 1..6 --load=local)
campaign(load_local_hang 1..12 --load=local-hang)
campaign(shared_buffers 1..6 --load=shared)
campaign(shared_coded 1..4 --load=shared-coded)
campaign(load_shared 7..100 --load=shared)
campaign(load_coded_slow 1..3 --load=coded-slow)
campaign(load_coded_hang 1..6 --load=coded-hang)
campaign(load_rebuild 1..20 --load=rebuild)
campaign(load_coded_rebuild 1..4 --load=coded-rebuild)
campaign(load_move 1..2 --load=move)
campaign(load_scrub 1..4 --load=scrub)
campaign(load_chain 1..8 --load=chain)
campaign(load_chain_shared 1..18 --load=chain-shared)
campaign(load_chain_faults 1..192 --load=chain-faults)
campaign(load_returning 1..4 --load=returning)
campaign(load_hopeless 1..2 --load=hopeless)
campaign(load_chain_slow 1..8 --load=chain-slow)
campaign(load_entries 1..7 --load=entries)
campaign(load_entries_full 1..4 --load=entries-full)
campaign(load_storm 1..3 --load=storm)
campaign(load_peer_storm 1..2 --load=peer-storm)
campaign(load_slow_link 1..2 --load=slow-link)
# The search for a mark may need more time. This also fails if a section names no campaign.
set_tests_properties(${sections} PROPERTIES TIMEOUT 1800)

add_test(NAME sim/fresh COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/fresh $<TARGET_FILE:qbd-sim>
  ${CMAKE_SOURCE_DIR} ${fresh} --jobs 2 --stats)
add_test(NAME sim/fresh_managers COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/fresh $<TARGET_FILE:qbd-sim>
  ${CMAKE_SOURCE_DIR} ${fresh} --managers --jobs 2)
add_test(NAME sim/fresh_writers COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/fresh $<TARGET_FILE:qbd-sim>
  ${CMAKE_SOURCE_DIR} ${fresh} --managers --writers --jobs 2)
# Their length depends on QBD_FRESH_SEEDS.
set_tests_properties(sim/fresh sim/fresh_managers sim/fresh_writers PROPERTIES
  LABELS sim TIMEOUT 86400 PROCESSORS 2)
if(QBD_SANITIZE)
  add_test(NAME sim/same_history COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/same_history
    $<TARGET_FILE:qbd-sim> ${CMAKE_SOURCE_DIR}/build/release 1..12)
  add_test(NAME sim/same_history_members COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/same_history
    $<TARGET_FILE:qbd-sim> ${CMAKE_SOURCE_DIR}/build/release 1..4 --scenario members)
  set_tests_properties(sim/same_history sim/same_history_members PROPERTIES
    LABELS sim TIMEOUT 600 SKIP_RETURN_CODE 77)
endif()
