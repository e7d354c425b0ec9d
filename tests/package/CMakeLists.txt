# SPDX-License-Identifier: Apache-2.0
# Tests of the Debian package. Each of them packages the programs of this build.
set(environment QBD_BIN=${CMAKE_BINARY_DIR}/bin PYTHONDONTWRITEBYTECODE=1
  PYTHONPATH=${CMAKE_SOURCE_DIR}/tests/cluster:${CMAKE_SOURCE_DIR}/tests/kernel)
foreach(name lintian piuparts systemd)
  python_test(package/${name} 1800 test_${name}.py)
  # They share the package and the Debian root, and the cached kernel with tests/kernel.
  set_tests_properties(package/${name} PROPERTIES LABELS package RESOURCE_LOCK vm
    ENVIRONMENT "${environment}")
endforeach()

# Tests with Debian 13. The second of the two that build qbd continues in the system of the first.
python_test(package/debian13_clients 1800 test_debian13_clients.py)
python_test(package/debian13_build_deb 3600 test_debian13.py build_deb)
python_test(package/debian13_readme 7200 test_debian13.py readme)
set_tests_properties(package/debian13_clients package/debian13_build_deb package/debian13_readme
  PROPERTIES LABELS package ENVIRONMENT "${environment}")
set_tests_properties(package/debian13_build_deb PROPERTIES FIXTURES_SETUP debian13 RUN_SERIAL ON)
set_tests_properties(package/debian13_readme PROPERTIES FIXTURES_REQUIRED debian13 RUN_SERIAL ON)
