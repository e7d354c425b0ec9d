# SPDX-License-Identifier: Apache-2.0
# python_test(NAME SECONDS SCRIPT [ARGUMENT ...]) adds a test that starts daemons. The script stops
# its daemons on SIGTERM. ctest's own timeout sends SIGKILL, so it must expire later.
function(python_test name limit script)
  add_test(NAME ${name}
    COMMAND timeout --foreground --kill-after=60 ${limit}
      /usr/bin/python3 ${CMAKE_CURRENT_SOURCE_DIR}/${script} ${ARGN}
    WORKING_DIRECTORY ${CMAKE_CURRENT_BINARY_DIR})
  math(EXPR last "${limit} + 90")
  set_tests_properties(${name} PROPERTIES TIMEOUT ${last} SKIP_RETURN_CODE 77)
endfunction()

if(CMOCKA_FOUND)
  add_subdirectory(lib)
  add_subdirectory(unit)
  add_subdirectory(failures)
endif()
foreach(suite sim plan mutants model nbd cluster compat chaos kernel csi monitoring package fuzz
    proxmox bench)
  add_subdirectory(${suite})
endforeach()
add_subdirectory(lint)
add_subdirectory(tiers) # must be last
