# SPDX-License-Identifier: Apache-2.0
add_compile_options(${QBD_COVERAGE_OPTIONS})

# The qbd command links this library too, so that it works without a manager.
library(qbd_analysis plan inventory health/common health metrics USES qbd_base m)
library(qbd_manager catalog history login control space api jobs schedule mirror watch config
  routes routes/volume join . USES qbd_analysis qbd_volume)

set(generated ${CMAKE_CURRENT_BINARY_DIR}/generated)
execute_process(COMMAND ./generate_routes http/openapi.json ${generated}
  WORKING_DIRECTORY ${CMAKE_CURRENT_SOURCE_DIR} COMMAND_ERROR_IS_FATAL ANY)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS generate_routes http/openapi.json)
target_include_directories(qbd_manager PUBLIC ${generated})

pkg_check_modules(HTTPS IMPORTED_TARGET libmicrohttpd>=0.9.71 gnutls libcrypt libcurl>=7.84)
find_file(QBD_CHART_JS chart.min.js
  PATHS /usr/share/javascript/chart.js ${CMAKE_SOURCE_DIR}/build)
if(NOT HTTPS_FOUND OR NOT QBD_CHART_JS)
  message(FATAL_ERROR "qbd-manager needs libmicrohttpd 0.9.71 or newer, GnuTLS, libcrypt, libcurl "
    "7.84 or newer and Chart.js. Run 'tools/install-packages build' (Debian packages: "
    "libmicrohttpd-dev, libgnutls28-dev, libcrypt-dev, libcurl4-openssl-dev, libjs-chart.js).")
endif()
library(qbd_http http USES qbd_manager PkgConfig::HTTPS)

# Makes a file part of the program, to be served at this path (http/page.c).
function(embed path source)
  set(type.html "text/html; charset=utf-8")
  set(type.css "text/css; charset=utf-8")
  set(type.js "text/javascript; charset=utf-8")
  set(type.svg "image/svg+xml")
  set(type.md "text/plain; charset=utf-8")
  set(type.json "application/json")
  get_filename_component(suffix ${source} LAST_EXT)
  string(MAKE_C_IDENTIFIER "page${path}" name)
  set(line "PAGE_FILE(${name}, \"${path}\", \"${type${suffix}}\", \"${source}\")")
  # ccache does not notice a change of an embedded file, but it notices a change of this line.
  file(SHA256 ${source} digest)
  set(page_files "${page_files}${line}\n#define ${name}_${digest}\n" PARENT_SCOPE)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${source})
endfunction()

embed(/v1/openapi.json ${generated}/openapi.json)
embed(/assets/chart.js ${QBD_CHART_JS})
file(GLOB web_files CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR}/web
  web/*.html web/*.css web/*.js web/*.svg)
foreach(name ${web_files})
  string(REPLACE /assets/index.html / path /assets/${name})
  embed(${path} ${CMAKE_CURRENT_SOURCE_DIR}/web/${name})
endforeach()
# The screen Help links to these documents, so they always describe the version that serves them.
file(GLOB documents CONFIGURE_DEPENDS RELATIVE ${CMAKE_SOURCE_DIR}
  ../docs/README.md ../docs/glossary.md ../docs/guide/*.md ../docs/reference/*.md)
foreach(name ${documents})
  embed(/${name} ${CMAKE_SOURCE_DIR}/${name})
endforeach()
file(CONFIGURE OUTPUT generated/page_files.h CONTENT "${page_files}" @ONLY)

add_executable(qbd-manager main.c)
target_link_libraries(qbd-manager PRIVATE qbd_http)
