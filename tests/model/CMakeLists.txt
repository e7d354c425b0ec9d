# SPDX-License-Identifier: Apache-2.0
add_executable(test_chunk_model test_chunk_model.c)
target_link_libraries(test_chunk_model PRIVATE test_runner)
add_test(NAME model/test_chunk_model COMMAND test_chunk_model)
set_tests_properties(model/test_chunk_model PROPERTIES LABELS model TIMEOUT 300)

# Checks the Promela model of the protocol (docs/internals/testing.md, "The model"). The model does
# not depend on the build, so only the release build runs it.
if(QBD_SANITIZE)
  return()
endif()
add_test(NAME model/qbd COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run check)
add_test(NAME model/mutations COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run mutations)
add_test(NAME model/wide COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run --wide check)
add_test(NAME model/wide_mutations COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run --wide mutations)
add_test(NAME model/trust COMMAND /usr/bin/python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/trust.py)
set_tests_properties(model/qbd model/mutations model/wide model/wide_mutations model/trust
  PROPERTIES LABELS model SKIP_RETURN_CODE 77 TIMEOUT 1500)
