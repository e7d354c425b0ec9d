# SPDX-License-Identifier: Apache-2.0
add_compile_options(${QBD_COVERAGE_OPTIONS})

add_library(qbd_consensus STATIC
  acceptor.c acceptor_log.c paxos.c proposer.c proposer_attach.c proposer_choose.c
  proposer_defer.c proposer_quorum.c proposer_stream.c)
