# SPDX-License-Identifier: Apache-2.0
# Checks of the source tree. Each script explains its rule in its first lines.

# lint(NAME ARGUMENTS...): runs the script check_NAME as the test lint/NAME. The suffix _changed is
# not part of the script's name.
function(lint name)
  string(REGEX REPLACE "_changed$" "" script ${name})
  add_test(NAME lint/${name} COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/check_${script} ${ARGN})
  set_tests_properties(lint/${name} PROPERTIES LABELS lint SKIP_RETURN_CODE 77 TIMEOUT 900)
endfunction()

foreach(name advice commands errors exemptions failure_table format guide_sections javascript
    javascript_types line_length links names nbd_rules old_files page_routes perl python
    python_format python_types remedies shell units workflows)
  lint(${name} ${CMAKE_SOURCE_DIR})
endforeach()
lint(layers ${CMAKE_SOURCE_DIR} ${CMAKE_BINARY_DIR} ${CMAKE_NM})
lint(monitoring ${CMAKE_SOURCE_DIR})
lint(symbols $<TARGET_FILE:qbd_consensus> ${CMAKE_NM})
lint(tidy ${CMAKE_SOURCE_DIR} ${CMAKE_BINARY_DIR})
# These three checks are slow, so the quick tier gives them only the changed files.
lint(tidy_changed ${CMAKE_SOURCE_DIR} ${CMAKE_BINARY_DIR} --changed)
lint(format_changed ${CMAKE_SOURCE_DIR} --changed)
lint(python_format_changed ${CMAKE_SOURCE_DIR} --changed)
lint(manual ${CMAKE_SOURCE_DIR} ${CMAKE_BINARY_DIR})

add_test(NAME lint/new_files COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/test_new_files.py)
set_tests_properties(lint/new_files PROPERTIES LABELS lint SKIP_RETURN_CODE 77 TIMEOUT 900)
