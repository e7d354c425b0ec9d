# SPDX-License-Identifier: Apache-2.0
add_compile_options(${QBD_COVERAGE_OPTIONS})

library(qbd_replica_store store/* store USES qbd_consensus qbd_base)
library(qbd_replica peer shard group resync scrub server admin export . USES qbd_replica_store)

add_executable(qbd-replica main.c)
target_link_libraries(qbd-replica PRIVATE qbd_replica)
