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
find_package(Threads REQUIRED)

# All but main.c, so that tests can link it.
add_library(qbd_tools STATIC
  admin/client.c admin/cluster_args.c admin/cluster_dir.c admin/health.c admin/pki.c
  admin/rebuild.c admin/rebuild_config.c admin/rebuild_plan.c admin/rebuild_progress.c
  admin/rebuild_session.c admin/stream.c admin/view.c
  attach/attach.c attach/disk_user.c attach/netlink.c
  bench/histogram.c bench/journal.c bench/report.c bench/run.c bench/verify.c
  common/cli.c common/clock.c common/outcome.c common/process.c common/table.c
  local/local.c local/start.c local/status.c local/tls.c
  metrics/collect.c metrics/http.c metrics/metrics.c metrics/table.c metrics/text.c
  qbd/attach.c qbd/bench.c qbd/metrics.c qbd/pki.c qbd/rebuild.c qbd/recover.c qbd/scrub.c
  qbd/status.c qbd/trace.c qbd/volume.c)
target_link_libraries(qbd_tools PUBLIC qbd_base PkgConfig::JANSSON PkgConfig::SMARTCOLS
  PkgConfig::MICROHTTPD PkgConfig::LIBNBD PkgConfig::MNL Threads::Threads m)
add_executable(qbd qbd/main.c)
target_link_libraries(qbd PRIVATE qbd_tools)
