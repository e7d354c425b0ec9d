# SPDX-License-Identifier: Apache-2.0
# The plugin of qbd backup open. A shared object cannot use the static libraries, which are compiled
# for programs, so it compiles the files that it needs once more.
pkg_check_modules(NBDKIT IMPORTED_TARGET nbdkit>=1.28)
if(NOT NBDKIT_FOUND)
  message(FATAL_ERROR "qbd backup open needs the headers of nbdkit, which are missing. "
    "Run 'tools/install-packages build' (Debian package: nbdkit-plugin-dev).")
endif()

set(shared
  base/util/file base/util/must base/util/parse base/util/why base/input/json_stream
  base/input/secret base/io/error base/redact/redact
  tools/lib/common/clock tools/lib/common/command tools/lib/common/distro
  tools/lib/transfer/digest tools/lib/transfer/region tools/lib/transfer/s3_xml
  tools/lib/transfer/target_dir tools/lib/transfer/target_s3 tools/lib/transfer/target_timeout
  tools/lib/transfer/s3_request tools/lib/transfer/task
  tools/backup/manifest tools/lib/transfer/ranges tools/backup/repo
  tools/backup/seal)
list(TRANSFORM shared REPLACE "(.+)" "${CMAKE_SOURCE_DIR}/\\1.c")
add_library(nbdkit-qbd-plugin MODULE plugin.c scratch.c reader.c cache.c ${shared})
target_link_libraries(nbdkit-qbd-plugin PRIVATE PkgConfig::NBDKIT PkgConfig::OPENSSL
  PkgConfig::JANSSON PkgConfig::ZSTD PkgConfig::CURL PkgConfig::EXPAT Threads::Threads)
set_target_properties(nbdkit-qbd-plugin PROPERTIES PREFIX "" C_VISIBILITY_PRESET hidden
  LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/lib/qbd)

# nbdkit has no sanitizer's run time. A unit test runs the reader and the cache with sanitizers.
foreach(property COMPILE_OPTIONS LINK_OPTIONS)
  get_target_property(options nbdkit-qbd-plugin ${property})
  list(FILTER options EXCLUDE REGEX "^-(fsanitize=.*|fPIE|pie)$")
  set_target_properties(nbdkit-qbd-plugin PROPERTIES ${property} "${options}")
endforeach()

# The linker leaves out the functions that the plugin does not call, and with them their needs.
target_compile_options(nbdkit-qbd-plugin PRIVATE -ffunction-sections -fdata-sections)
target_link_options(nbdkit-qbd-plugin PRIVATE -Wl,--gc-sections)

# The command finds the plugin by its own path.
add_dependencies(qbd nbdkit-qbd-plugin)
