# SPDX-License-Identifier: Apache-2.0
pkg_check_modules(NGHTTP2 IMPORTED_TARGET libnghttp2)
pkg_check_modules(PROTOBUF_C IMPORTED_TARGET libprotobuf-c>=1.4)
find_program(PROTOC_C protoc-c)
if(NOT NGHTTP2_FOUND OR NOT PROTOBUF_C_FOUND OR NOT PROTOC_C)
  message(FATAL_ERROR "qbd-csi needs libnghttp2 and protobuf-c, which are missing. "
    "Run 'tools/install-packages build' (Debian packages: libnghttp2-dev, libprotobuf-c-dev and "
    "protobuf-c-compiler).")
endif()

# The C files are generated when CMake runs, so that clang-tidy finds the headers without a build.
# The tests' client reads csi.descriptors.
set(protos tools/csi/csi.proto tools/csi/registration.proto)
set(generated ${CMAKE_BINARY_DIR}/generated)
file(MAKE_DIRECTORY ${generated}/new ${generated}/tools/csi)
execute_process(COMMAND ${PROTOC_C} --c_out=${generated}/new
  --descriptor_set_out=${generated}/csi.descriptors ${protos}
  WORKING_DIRECTORY ${CMAKE_SOURCE_DIR} COMMAND_ERROR_IS_FATAL ANY)
foreach(file csi.pb-c.c csi.pb-c.h registration.pb-c.c registration.pb-c.h)
  file(COPY_FILE ${generated}/new/tools/csi/${file} ${generated}/tools/csi/${file}
    ONLY_IF_DIFFERENT)
endforeach()
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS csi.proto registration.proto)

# The gRPC server, the protocol and the Identity service.
add_library(qbd_grpc STATIC call.c connection.c server.c service.c identity.c registration.c
  machine_name.c nfs_call.c
  ${generated}/tools/csi/csi.pb-c.c ${generated}/tools/csi/registration.pb-c.c)
target_include_directories(qbd_grpc SYSTEM PUBLIC ${generated})
target_link_libraries(qbd_grpc PUBLIC qbd_tools_lib PkgConfig::NGHTTP2 PkgConfig::PROTOBUF_C)

# The Controller service.
library(qbd_csi_controller controller USES qbd_grpc)

# The Node service.
find_file(XFS_HEADER xfs/xfs.h)
if(NOT XFS_HEADER)
  message(FATAL_ERROR "qbd-csi needs the headers of XFS, which are missing. "
    "Run 'tools/install-packages build' (Debian package: xfslibs-dev).")
endif()
library(qbd_csi_node node USES qbd_grpc PkgConfig::UTIL_LINUX)

add_executable(qbd-csi main.c nfs_gate.c nfs_relay.c)
target_link_libraries(qbd-csi PRIVATE qbd_csi_controller qbd_csi_node)
