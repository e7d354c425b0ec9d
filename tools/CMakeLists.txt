# SPDX-License-Identifier: Apache-2.0
add_compile_options(${QBD_COVERAGE_OPTIONS})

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
pkg_check_modules(EXPAT REQUIRED IMPORTED_TARGET expat)
pkg_check_modules(SECCOMP REQUIRED IMPORTED_TARGET libseccomp)
pkg_check_modules(MAGIC REQUIRED IMPORTED_TARGET libmagic)
pkg_check_modules(UTIL_LINUX REQUIRED IMPORTED_TARGET blkid mount)
find_package(Threads REQUIRED)

# qbd and qbd-csi share these folders.
library(qbd_tools_lib lib/* device/* device USES qbd_analysis
  PkgConfig::LIBNBD PkgConfig::MNL PkgConfig::CURL PkgConfig::ZSTD
  PkgConfig::EXPAT PkgConfig::SECCOMP PkgConfig::UTIL_LINUX PkgConfig::MAGIC Threads::Threads m)
library(qbd_tools host host/* backup backup/* mirror qbd/* USES qbd_tools_lib)

# qbd client add writes this unit for machines without qbd, so its text is part of the program.
set(client_unit qbd/cluster/qbd-nbd@.service)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${client_unit})
file(READ ${client_unit} hex HEX)
string(REGEX REPLACE "(..)" "0x\\1," bytes ${hex})
file(CONFIGURE OUTPUT generated/client_unit.inc CONTENT "${bytes}\n")
set_property(SOURCE qbd/cluster/client_unit.c
  PROPERTY INCLUDE_DIRECTORIES ${CMAKE_CURRENT_BINARY_DIR}/generated)

add_executable(qbd qbd/main.c)
target_link_libraries(qbd PRIVATE qbd_tools)
add_subdirectory(csi)
add_subdirectory(nbdkit)
