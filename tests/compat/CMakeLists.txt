# SPDX-License-Identifier: Apache-2.0
# Tests of the promise in docs/reference/compatibility.md.
if(CMOCKA_FOUND AND LIBNBD_FOUND)
  add_executable(compat-messages messages.c)
  target_link_libraries(compat-messages PRIVATE wire_samples)
  add_executable(compat-records records.c)
  target_link_libraries(compat-records PRIVATE qbd_manager)

  python_test(compat/formats 120 test_formats.py)
  python_test(compat/stored_cluster 900 test_stored_cluster.py)
  set(tests compat/formats compat/stored_cluster)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS baseline)
  file(STRINGS baseline commits)
  foreach(commit ${commits})
    string(SUBSTRING ${commit} 0 8 short)
    python_test(compat/upgrade_${short} 3600 test_upgrade_baseline.py ${commit})
    python_test(compat/upgrade_level_1_${short} 3600 test_upgrade_level_1.py ${commit})
    python_test(compat/mirror_${short} 3600 test_mirror_baseline.py ${commit})
    set(of_commit compat/upgrade_${short} compat/upgrade_level_1_${short} compat/mirror_${short})
    # The tests of one commit build it in one directory.
    set_tests_properties(${of_commit} PROPERTIES RESOURCE_LOCK baseline_${short})
    list(APPEND tests ${of_commit})
  endforeach()
  set(environment ASAN_OPTIONS=detect_leaks=0 QBD_BIN=${CMAKE_BINARY_DIR}/bin
    QBD_SCALE=${QBD_TEST_SCALE} PYTHONPATH=${CMAKE_SOURCE_DIR}/tests/lib/cluster
    PYTHONDONTWRITEBYTECODE=1)
  set_tests_properties(${tests} PROPERTIES LABELS compat ENVIRONMENT "${environment}")
endif()
