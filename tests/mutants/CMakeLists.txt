# SPDX-License-Identifier: Apache-2.0
# Mutants are deliberate bugs that the simulator and the consensus unit tests must find (README.md).
add_test(NAME mutants/stale COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run --stale)
set_tests_properties(mutants/stale PROPERTIES LABELS lint TIMEOUT 120)

# An instrumented build would take many times as long and prove nothing more.
if(NOT QBD_SANITIZE AND NOT QBD_COVERAGE)
  add_test(NAME mutants/all COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run --build ${CMAKE_BINARY_DIR})
  set_tests_properties(mutants/all PROPERTIES LABELS nightly TIMEOUT 14400 PROCESSORS 2)
endif()
