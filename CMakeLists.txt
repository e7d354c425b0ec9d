# SPDX-License-Identifier: Apache-2.0
cmake_minimum_required(VERSION 3.25)
project(qbd VERSION 0.6.0 LANGUAGES C)
set(QBD_VERSION_SUFFIX "-dev" CACHE INTERNAL "empty in a release")

set(CMAKE_C_STANDARD 11)
set(CMAKE_C_STANDARD_REQUIRED ON)
set(CMAKE_C_EXTENSIONS ON)
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)

set(QBD_SANITIZE "" CACHE STRING "sanitizers, as -fsanitize= takes them")
option(QBD_WERROR "treat compiler warnings as errors" ON)
option(QBD_CHECKS "check the whole consensus state after every step" OFF)
option(QBD_FUZZ "build the fuzzers (clang)" OFF)
option(QBD_COVERAGE "count which lines and branches run (gcov)" OFF)

# Assertions stay on in every build type: they are part of the product.
foreach(type RELEASE RELWITHDEBINFO MINSIZEREL)
  string(REPLACE "-DNDEBUG" "" CMAKE_C_FLAGS_${type} "${CMAKE_C_FLAGS_${type}}")
endforeach()

add_compile_options(-Wall -Wextra $<$<BOOL:${QBD_WERROR}>:-Werror> -Wshadow -Wstrict-prototypes
  -Wmissing-prototypes -Wpointer-arith -Wwrite-strings -Wundef -Wvla -Wno-unused-parameter
  -fno-strict-aliasing -fno-common -fstack-protector-strong)
# A security update of the system may deprecate a library function. A release must still build.
add_compile_options(-Wno-error=deprecated-declarations)
add_compile_definitions(_GNU_SOURCE QBD_VERSION="${PROJECT_VERSION}${QBD_VERSION_SUFFIX}")
include_directories(${CMAKE_SOURCE_DIR})
if(QBD_SANITIZE)
  add_compile_options(-fsanitize=${QBD_SANITIZE} -fno-omit-frame-pointer -fno-sanitize-recover=all)
  add_link_options(-fsanitize=${QBD_SANITIZE})
  string(APPEND CMAKE_C_FLAGS_DEBUG " -O1") # or each use of a local variable is checked, too
  # The sanitizers cause false warnings of this kind. The release build keeps the warning.
  add_compile_options($<$<C_COMPILER_ID:GNU>:-Wno-maybe-uninitialized>)
endif()
# Hardening. The fortified functions need optimization, and they hide accesses from the sanitizers.
add_compile_options(-fstack-clash-protection -fPIE)
add_link_options(-pie -Wl,-z,relro,-z,now)
if(CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64")
  add_compile_options(-fcf-protection)
elseif(CMAKE_SYSTEM_PROCESSOR STREQUAL "aarch64")
  add_compile_options(-mbranch-protection=standard)
  # Most tests run on x86-64, where char is signed and floating-point operations are not fused.
  add_compile_options(-fsigned-char -ffp-contract=off)
endif()
if(NOT QBD_SANITIZE)
  add_compile_options("$<$<CONFIG:Release,RelWithDebInfo>:-U_FORTIFY_SOURCE;-D_FORTIFY_SOURCE=3>")
endif()
if(QBD_FUZZ)
  add_compile_options(-fsanitize=fuzzer-no-link)
endif()
if(QBD_COVERAGE)
  # Only the folders that tools/coverage reports use these options. Counters in base/ and tests/
  # would make the tests several times slower. SHELL keeps CMake from dropping -U as a duplicate.
  set(QBD_COVERAGE_OPTIONS --coverage -O0 "SHELL:-U _FORTIFY_SOURCE")
  add_link_options(--coverage -Wl,-u,__gcov_dump) # what ends by _exit calls it, if it is there
endif()
if(QBD_CHECKS)
  add_compile_definitions(QBD_CHECKS=1)
else()
  add_compile_definitions(QBD_CHECKS=0)
endif()

find_package(PkgConfig REQUIRED)
pkg_check_modules(URING REQUIRED IMPORTED_TARGET liburing>=2.3)
pkg_check_modules(OPENSSL REQUIRED IMPORTED_TARGET openssl>=3.0)
pkg_check_modules(JANSSON REQUIRED IMPORTED_TARGET jansson)
pkg_check_modules(CMOCKA IMPORTED_TARGET cmocka)
pkg_check_modules(LIBNBD IMPORTED_TARGET libnbd)
pkg_check_modules(FUSE IMPORTED_TARGET fuse3)

enable_testing()

# library(NAME FOLDERS... USES LIBRARIES...) builds all C files of the folders, except main.c.
# tests/lint/check_layers enforces which folder may use which.
function(library name)
  cmake_parse_arguments(PARSE_ARGV 1 arg "" "" "USES")
  list(TRANSFORM arg_UNPARSED_ARGUMENTS APPEND /*.c OUTPUT_VARIABLE patterns)
  file(GLOB sources CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} ${patterns})
  list(REMOVE_ITEM sources main.c)
  add_library(${name} STATIC ${sources})
  target_link_libraries(${name} PUBLIC ${arg_USES})
endfunction()

add_subdirectory(base)
add_subdirectory(consensus)
add_subdirectory(replica)
add_subdirectory(nbdserver)
add_subdirectory(manager)
add_subdirectory(tools)
add_subdirectory(tools/packaging)
add_subdirectory(tests)
