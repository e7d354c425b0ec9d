# SPDX-License-Identifier: Apache-2.0
# Harnesses that several unit tests and fuzzers share.

# harness(NAME SOURCES... USES LIBRARIES...)
function(harness name)
  cmake_parse_arguments(PARSE_ARGV 1 arg "" "" "USES")
  add_library(${name} STATIC ${arg_UNPARSED_ARGUMENTS})
  target_link_libraries(${name} PUBLIC ${arg_USES} PkgConfig::CMOCKA)
endfunction()

harness(test_runner test.c)
harness(record base/record.c USES qbd_sim)
harness(wire_samples base/wire_samples.c USES record)
harness(px_cluster consensus/px_cluster.c consensus/px_front.c consensus/px_message.c
  consensus/px_node.c consensus/px_resync.c USES qbd_consensus qbd_base)
harness(health_rig manager/health_rig.c USES qbd_analysis)
harness(nbd_harness nbdserver/nbd_harness.c ../nbd/memory_export.c USES qbd_nbdserver qbd_sim)
harness(catalog_rig manager/catalog_rig.c USES qbd_manager nbd_harness)
harness(cluster_rig manager/cluster_rig.c manager/rig_messages.c manager/rig_model.c
  manager/dependent_writes.c
  ../sim/cluster.c ../sim/peek.c ../sim/checks/model.c
  ../sim/daemon.c ../sim/tool.c
  ../sim/workload/nbd_client.c USES qbd_sim qbd_replica qbd_nbdserver qbd_manager)
harness(schedule_rig manager/schedule_rig.c USES qbd_manager nbd_harness)
harness(volume_harness nbdserver/fake_finder.c nbdserver/fake_replica.c
  nbdserver/volume_harness.c USES qbd_nbdserver record)
harness(mirror_rig manager/mirror_rig.c manager/mirror_steps.c USES cluster_rig qbd_tools)
harness(target_rig manager/target_rig.c USES cluster_rig)
harness(client_rig nbdserver/client_rig.c ../sim/checks/history.c
  ../sim/workload/client_host.c USES cluster_rig)
harness(fronts nbdserver/fronts.c USES volume_harness nbd_harness)
harness(replica_harness replica/replica_harness.c USES qbd_replica record)
harness(resync_sources replica/resync_sources.c USES replica_harness)
harness(replica_scenario replica/scenario.c USES cluster_rig)
harness(store_harness store/large_harness.c store/store_audit.c store/store_check.c
  store/store_forge.c store/store_harness.c store/store_model.c store/store_random.c
  store/store_snapshots.c store/store_steps.c
  USES qbd_replica_store qbd_sim)
harness(resync_harness store/resync_harness.c USES store_harness)
harness(wal_harness store/wal_harness.c store/wal_recovery.c USES qbd_replica_store qbd_sim)
harness(module_rig store/module_rig.c USES qbd_replica_store qbd_sim)

harness(backup_world tools/backup_world.c USES qbd_tools)
foreach(name book_cluster cluster_call cluster_open cluster_refresh export_flush
    export_offers_bitmap export_read export_status export_write export_zero snapshot_take
    target_dir_open task_run task_retry_after)
  target_link_options(backup_world INTERFACE LINKER:--wrap=${name})
endforeach()
