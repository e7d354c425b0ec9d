# SPDX-License-Identifier: Apache-2.0
# Checks the Promela model of the protocol (docs/internals/testing.md, "The model"). The model does
# not depend on the build, so only the release build runs it.
if(QBD_SANITIZE)
  return()
endif()
add_test(NAME model/qbd COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run check)
add_test(NAME model/mutations COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run mutations)
set_tests_properties(model/qbd model/mutations PROPERTIES
  LABELS model SKIP_RETURN_CODE 77 TIMEOUT 1500)
