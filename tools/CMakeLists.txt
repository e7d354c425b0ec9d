# SPDX-License-Identifier: Apache-2.0
pkg_check_modules(SMARTCOLS REQUIRED IMPORTED_TARGET smartcols)
pkg_check_modules(MICROHTTPD IMPORTED_TARGET libmicrohttpd>=0.9.71)
if(NOT MICROHTTPD_FOUND)
  message(FATAL_ERROR "qbd metrics needs libmicrohttpd 0.9.71 or newer, which is missing. "
    "Run 'tools/install-packages build' (Debian package: libmicrohttpd-dev).")
endif()
if(NOT LIBNBD_FOUND)
  message(FATAL_ERROR "qbd bench needs libnbd, which is missing. "
    "Run 'tools/install-packages build' (Debian package: libnbd-dev).")
endif()
pkg_check_modules(MNL IMPORTED_TARGET libmnl)
if(NOT MNL_FOUND)
  message(FATAL_ERROR "qbd attach needs libmnl, which is missing. "
    "Run 'tools/install-packages build' (Debian package: libmnl-dev).")
endif()
pkg_check_modules(CURL REQUIRED IMPORTED_TARGET libcurl>=7.77)
pkg_check_modules(ZSTD REQUIRED IMPORTED_TARGET libzstd)
pkg_check_modules(EXPAT REQUIRED IMPORTED_TARGET expat)
find_package(Threads REQUIRED)

# All but main.c, so that tests can link it.
add_library(qbd_tools STATIC
  admin/api_client.c admin/client.c admin/cluster.c
  admin/report.c
  admin/stream.c admin/recovery.c admin/survey.c
  attach/attach.c attach/attachment.c attach/disk_user.c attach/frontend.c attach/netlink.c
  attach/freeze.c attach/queue.c attach/link.c qbd/detach.c manage/snapshot.c qbd/snapshot.c
  backup/io/digest.c backup/io/s3_xml.c backup/io/target_dir.c backup/io/target_s3.c
  backup/io/target_timeout.c backup/io/task.c
  backup/copy_in.c backup/copy_out.c backup/create.c backup/export.c backup/lock.c backup/manifest.c
  backup/prune.c backup/ranges.c backup/region.c backup/repo.c backup/restore.c backup/seal.c
  backup/survey.c qbd/backup.c
  bench/histogram.c bench/journal.c bench/report.c bench/run.c bench/verify.c
  common/cli.c common/clock.c common/outcome.c common/process.c common/table.c
  local/components.c local/create.c local/dir.c local/launch.c local/local.c local/start.c
  local/status.c local/tls.c
  manage/output.c manage/progress.c manage/verb.c
  metrics/http.c
  qbd/attach_list.c qbd/events.c qbd/user.c
  qbd/cluster.c qbd/disk.c qbd/host.c qbd/status_text.c
  qbd/attach.c qbd/bench.c qbd/metrics.c qbd/pki.c qbd/recover.c qbd/schedule.c qbd/scrub.c
  qbd/status.c qbd/trace.c qbd/volume.c qbd/setup.c
  support/bundle.c support/check_disk.c support/check_host.c support/check_paths.c
  support/doctor.c support/finding.c support/redact.c support/subtask.c qbd/support.c
  setup/address.c setup/credentials.c setup/host.c setup/nodes.c setup/restart.c setup/service.c
  setup/setup.c)
target_link_libraries(qbd_tools PUBLIC qbd_health PkgConfig::JANSSON PkgConfig::SMARTCOLS
  PkgConfig::MICROHTTPD PkgConfig::LIBNBD PkgConfig::MNL PkgConfig::CURL PkgConfig::ZSTD
  PkgConfig::EXPAT Threads::Threads m)
add_executable(qbd qbd/main.c)
target_link_libraries(qbd PRIVATE qbd_tools)
add_subdirectory(csi)
