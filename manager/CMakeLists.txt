# SPDX-License-Identifier: Apache-2.0
add_compile_options(${QBD_COVERAGE_OPTIONS})

add_library(qbd_plan STATIC plan/place.c plan/plan.c plan/planner.c plan/rebalance.c)
target_link_libraries(qbd_plan PUBLIC qbd_base)

add_library(qbd_manager STATIC
  listener.c manager.c catalog/catalog.c catalog/record.c
  control/groups.c control/leader.c control/members.c control/moves.c control/nodes.c
  control/order.c control/reconcile.c control/rules.c control/settings.c
  control/clones.c control/tables.c routes/changes.c routes/rewrite.c routes/snapshots.c
  routes/attachment.c routes/cluster.c routes/create.c routes/disks.c routes/hosts.c routes/job.c
  routes/progress.c routes/restart.c routes/router.c routes/views.c routes/volumes.c)
target_sources(qbd_manager PRIVATE
  routes/schedules.c schedule/backup_job.c schedule/backup_request.c schedule/backup_run.c
  schedule/process.c schedule/schedule.c schedule/scheduler.c schedule/snapshot_run.c)
target_link_libraries(qbd_manager PUBLIC qbd_health qbd_nbdserver)

pkg_check_modules(HTTPS IMPORTED_TARGET libmicrohttpd>=0.9.71 gnutls)
if(NOT HTTPS_FOUND)
  message(FATAL_ERROR "qbd-manager needs libmicrohttpd 0.9.71 or newer and GnuTLS. Run "
    "'tools/install-packages build' (Debian packages: libmicrohttpd-dev, libgnutls28-dev).")
endif()
add_library(qbd_http STATIC
  http/https.c http/queue.c http/request.c http/server.c join/join.c join/tokens.c)
target_link_libraries(qbd_http PUBLIC qbd_manager PkgConfig::HTTPS)

# The description of the API becomes a C array. A change of the file repeats the configuration.
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS http/openapi.json)
file(READ http/openapi.json openapi HEX)
string(REGEX REPLACE "(..)" "0x\\1," openapi "${openapi}")
file(CONFIGURE OUTPUT openapi.c CONTENT "const unsigned char http_openapi[] = {${openapi}0};\n")
target_sources(qbd_http PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/openapi.c)

add_executable(qbd-manager main.c)
target_link_libraries(qbd-manager PRIVATE qbd_http)

# The qbd command links the inventory and the health report too, so that it works without a manager.
add_library(qbd_inventory STATIC
  inventory/collector.c inventory/inventory.c inventory/query.c inventory/refresh.c
  inventory/update.c)
target_link_libraries(qbd_inventory PUBLIC qbd_base PkgConfig::JANSSON)
add_library(qbd_health STATIC
  health/clones.c health/describe.c health/disks.c health/frontends.c health/hosts.c
  health/problems.c health/space.c health/status.c health/verdict.c health/volumes.c
  metrics/metrics.c metrics/table.c metrics/text.c)
target_link_libraries(qbd_health PUBLIC qbd_inventory qbd_plan m)
