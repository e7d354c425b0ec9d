# SPDX-License-Identifier: Apache-2.0
# The tables of failures and of conditions (docs/internals/testing.md#the-table-of-failures).
add_library(command_table STATIC cell.c data.c failures.c mirror.c operator.c table.c)
target_link_libraries(command_table PUBLIC cluster_rig qbd_http qbd_tools)
# The rows leave out their optional fields.
target_compile_options(command_table PUBLIC -Wno-missing-field-initializers)
add_executable(qbd-failures main.c)
target_link_libraries(qbd-failures PRIVATE command_table)
add_executable(qbd-conditions conditions.c conditions_main.c conditions_steps.c)
target_link_libraries(qbd-conditions PRIVATE command_table)
target_compile_definitions(qbd-conditions PRIVATE QBD_DOCS="${CMAKE_SOURCE_DIR}/docs")
add_test(NAME failures/conditions COMMAND qbd-conditions)
add_test(NAME failures/sample COMMAND qbd-failures --every 6)
add_test(NAME failures/all COMMAND qbd-failures)
set_tests_properties(failures/sample failures/all failures/conditions
  PROPERTIES LABELS failures TIMEOUT 7200)
