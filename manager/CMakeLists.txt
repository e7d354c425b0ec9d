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
  schedule/process.c schedule/restore_job.c schedule/schedule.c schedule/scheduler.c
  schedule/snapshot_run.c)
target_sources(qbd_manager PRIVATE
  history/capacity.c history/conditions.c history/events.c history/load.c
  login/sessions.c login/throttle.c routes/audit.c routes/logins.c routes/observer.c routes/trace.c)
target_link_libraries(qbd_manager PUBLIC qbd_health qbd_nbdserver)

pkg_check_modules(HTTPS IMPORTED_TARGET libmicrohttpd>=0.9.71 gnutls libcrypt)
find_file(QBD_CHART_JS chart.min.js PATHS /usr/share/javascript/chart.js)
if(NOT HTTPS_FOUND OR NOT QBD_CHART_JS)
  message(FATAL_ERROR "qbd-manager needs libmicrohttpd 0.9.71 or newer, GnuTLS, libcrypt and "
    "Chart.js. Run 'tools/install-packages build' (Debian packages: libmicrohttpd-dev, "
    "libgnutls28-dev, libcrypt-dev, libjs-chart.js).")
endif()
add_library(qbd_http STATIC
  http/https.c http/page.c http/password.c http/queue.c http/request.c http/response.c
  http/server.c join/join.c join/tokens.c)
target_link_libraries(qbd_http PUBLIC qbd_manager PkgConfig::HTTPS)

# Makes a file part of the program, to be served at this path (http/page.c).
function(embed path source)
  set(type.html "text/html; charset=utf-8")
  set(type.css "text/css; charset=utf-8")
  set(type.js "text/javascript; charset=utf-8")
  set(type.svg "image/svg+xml")
  set(type.json "application/json")
  get_filename_component(suffix ${source} LAST_EXT)
  string(MAKE_C_IDENTIFIER "page${path}" name)
  set(line "PAGE_FILE(${name}, \"${path}\", \"${type${suffix}}\", \"${source}\")")
  # ccache does not notice a change of an embedded file, but it notices a change of this line.
  file(SHA256 ${source} digest)
  set(page_files "${page_files}${line}\n#define ${name}_${digest}\n" PARENT_SCOPE)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${source})
endfunction()

embed(/v1/openapi.json ${CMAKE_CURRENT_SOURCE_DIR}/http/openapi.json)
embed(/assets/chart.js ${QBD_CHART_JS})
file(GLOB web_files CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR}/web
  web/*.html web/*.css web/*.js web/*.svg)
foreach(name ${web_files})
  string(REPLACE /assets/index.html / path /assets/${name})
  embed(${path} ${CMAKE_CURRENT_SOURCE_DIR}/web/${name})
endforeach()
file(CONFIGURE OUTPUT generated/page_files.h CONTENT "${page_files}" @ONLY)
target_include_directories(qbd_http PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/generated)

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
  health/select.c metrics/metrics.c metrics/table.c metrics/text.c metrics/trace.c)
target_link_libraries(qbd_health PUBLIC qbd_inventory qbd_plan m)
