# SPDX-License-Identifier: Apache-2.0
# Checks of the source tree. Each script explains its rule in its first lines.

# lint(NAME ARGUMENTS...): runs the script check_NAME as the test lint/NAME.
function(lint name)
  add_test(NAME lint/${name} COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/check_${name} ${ARGN})
  set_tests_properties(lint/${name} PROPERTIES LABELS lint SKIP_RETURN_CODE 77 TIMEOUT 900)
endfunction()

foreach(name advice errors exemptions failure_table format line_length links names nbd_rules
    python python_format shell units)
  lint(${name} ${CMAKE_SOURCE_DIR})
endforeach()
lint(layers ${CMAKE_SOURCE_DIR} ${CMAKE_BINARY_DIR} ${CMAKE_NM})
lint(monitoring ${CMAKE_SOURCE_DIR})
lint(symbols $<TARGET_FILE:qbd_consensus> ${CMAKE_NM})
lint(tidy ${CMAKE_SOURCE_DIR} ${CMAKE_BINARY_DIR})
add_test(NAME lint/tidy_changed
  COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/check_tidy ${CMAKE_SOURCE_DIR} ${CMAKE_BINARY_DIR} --changed)
set_tests_properties(lint/tidy_changed PROPERTIES LABELS lint SKIP_RETURN_CODE 77 TIMEOUT 900)
lint(manual ${CMAKE_SOURCE_DIR} ${CMAKE_BINARY_DIR})
