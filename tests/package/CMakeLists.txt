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
