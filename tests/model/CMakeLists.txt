# SPDX-License-Identifier: Apache-2.0
# The protocol's core as a Promela model (docs/internals/testing.md, "The model"). It says nothing about the build, so it is searched once: with what ships.
if(QBD_SANITIZE)
  return()
endif()
add_test(NAME model/qbd COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run check)
add_test(NAME model/mutations COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run mutations)
set_tests_properties(model/qbd model/mutations PROPERTIES LABELS model SKIP_RETURN_CODE 77 TIMEOUT 1500)
