# SPDX-License-Identifier: Apache-2.0
# The table of failures (docs/internals/testing.md#the-table-of-failures).
add_executable(qbd-failures cell.c data.c failures.c main.c mirror.c operator.c table.c)
target_link_libraries(qbd-failures PRIVATE cluster_rig qbd_http qbd_tools)
# The rows leave out their optional fields.
target_compile_options(qbd-failures PRIVATE -Wno-missing-field-initializers)
add_test(NAME failures/sample COMMAND qbd-failures --every 2)
add_test(NAME failures/all COMMAND qbd-failures)
set_tests_properties(failures/sample failures/all PROPERTIES LABELS failures TIMEOUT 7200)
