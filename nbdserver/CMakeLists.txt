# SPDX-License-Identifier: Apache-2.0
add_compile_options(${QBD_COVERAGE_OPTIONS})

add_library(qbd_nbdserver STATIC
  access.c admin.c admission.c orders.c relay.c served.c service.c snapshots.c status.c threads.c
  forward.c scout.c sockets.c writers.c
  nbd/hangup.c nbd/name.c nbd/select.c
  nbd/client.c nbd/conn.c nbd/export.c nbd/fairness.c nbd/handshake.c nbd/meta_context.c
  nbd/limit.c nbd/limiter.c nbd/reply.c nbd/tls.c nbd/transmit.c
  snapshot/answer.c snapshot/contents.c snapshot/export.c snapshot/reader.c snapshot/resolver.c
  volume/block_lock.c volume/block_status.c volume/members.c volume/read.c volume/replica_link.c
  volume/report.c volume/route.c volume/space.c volume/status.c volume/trace.c volume/volume.c
  volume/clone.c volume/job.c
  volume/observer.c volume/order.c volume/rules.c volume/state.c volume/table.c volume/write.c)
target_link_libraries(qbd_nbdserver PUBLIC qbd_consensus qbd_base)

add_executable(qbd-nbdserver attachments.c main.c)
target_link_libraries(qbd-nbdserver PRIVATE qbd_nbdserver)
