# SPDX-License-Identifier: Apache-2.0
add_compile_options(${QBD_COVERAGE_OPTIONS})

add_subdirectory(store)

add_library(qbd_replica STATIC
  replica.c shards.c shards_admin.c status.c status_merge.c storage_watch.c
  group/contacts.c group/create.c group/credits.c group/divergence.c group/drop.c
  group/latency.c group/peer.c group/peer_problem.c group/problem.c group/reports.c
  resync/catchup.c resync/catchup_source.c resync/fetch.c resync/fill.c resync/list.c
  resync/resync.c resync/source.c resync/throttle.c
  scrub/compare.c scrub/failed_reads.c
  scrub/repair.c scrub/repair_lost.c scrub/scrub.c scrub/status.c
  server/accept_backlog.c server/conn.c server/failed.c server/read.c server/reply_budget.c
  server/inventory.c server/level.c server/snapshots.c server/stamps.c server/trace.c)
target_link_libraries(qbd_replica PUBLIC qbd_replica_store PkgConfig::JANSSON)

add_executable(qbd-replica main.c)
target_link_libraries(qbd-replica PRIVATE qbd_replica)
