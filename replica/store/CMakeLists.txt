# SPDX-License-Identifier: Apache-2.0
add_library(qbd_replica_store STATIC
  block_status.c datadir.c mkfs.c open.c read.c replay.c store.c
  disk/salvage.c disk/superblock.c disk/superblock_writer.c
  map/allocator.c map/map.c map/overlay.c map/slab_refs.c map/slot_index.c map/stale.c
  repair/digest.c repair/disk_probe.c repair/repair.c repair/resync_begin.c repair/resync_source.c
  repair/resync_target.c repair/scrub.c
  wal/batch.c wal/read.c wal/recover.c wal/wal.c
  write/checkpoint.c write/large.c write/large_read.c write/throttle.c write/write_back.c)
target_link_libraries(qbd_replica_store PUBLIC qbd_consensus qbd_base)
