# SPDX-License-Identifier: Apache-2.0
add_library(qbd_replica_store STATIC
  datadir.c mkfs.c open.c replay.c store.c store_log.c store_requests.c
  common/util.c
  disk/meta.c disk/probe.c disk/salvage.c disk/starts.c disk/superblock.c
  disk/superblock_writer.c
  log/groups.c log/large.c log/slot_index.c
  map/damage.c map/map.c map/overlay.c map/page_cache.c map/snapshots.c map/table_pages.c
  read/block_status.c read/blocks.c read/read.c read/snapshot_space.c
  repair/digest.c repair/repair.c repair/resync_begin.c repair/resync_source.c
  repair/resync_target.c repair/scrub.c
  space/allocator.c space/extents.c
  wal/batch.c wal/read.c wal/recover.c wal/wal.c
  write/batch.c write/budget.c write/checkpoint.c write/log_space.c write/merge.c
  write/reclaim.c write/throttle.c write/write_back.c)
target_link_libraries(qbd_replica_store PUBLIC qbd_consensus qbd_base)
