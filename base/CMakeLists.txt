# SPDX-License-Identifier: Apache-2.0
add_library(qbd_base STATIC
  cluster/hello.c cluster/lookup.c proto/codec_stamps.c util/version.c util/version_level.c
  cluster/book.c cluster/book_json.c cluster/discovery.c cluster/join_token.c cluster/rpc.c
  daemon/host_address.c daemon/node.c daemon/node_dir.c
  proto/codec_cluster.c util/parse.c
  daemon/checks.c daemon/daemon.c
  io/error.c io/spin.c io/timer.c
  proto/codec.c proto/codec_admin.c proto/codec_common.c proto/codec_consensus.c
  proto/codec_read.c proto/codec_report.c proto/codec_resync.c proto/codec_scrub.c proto/entry.c
  proto/pending_conn.c proto/table.c proto/wire.c
  tls/pki.c tls/pki_dir.c tls/stream.c tls/tls.c
  uring/addr.c uring/conn.c uring/dev.c uring/dev_check.c uring/dev_create.c uring/inject.c
  uring/listen.c uring/migrate.c uring/msg_queue.c uring/recv.c uring/resolve.c uring/send.c
  uring/threads.c uring/uring.c uring/work.c
  util/buf.c util/crc32c.c util/hash.c util/log.c util/log_queue.c util/mark.c util/thread.c
  util/why.c)
target_link_libraries(qbd_base PUBLIC PkgConfig::URING PkgConfig::OPENSSL isal
  PkgConfig::JANSSON)
