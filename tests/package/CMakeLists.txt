# SPDX-License-Identifier: Apache-2.0
# Tests of the Debian package. Each of them packages the programs of this build.
set(environment QBD_BIN=${CMAKE_BINARY_DIR}/bin PYTHONDONTWRITEBYTECODE=1
  PYTHONPATH=${CMAKE_SOURCE_DIR}/tests/lib/cluster:${CMAKE_SOURCE_DIR}/tests/kernel)
foreach(name devices drives image lintian nbd_client nbd_client_silence needrestart piuparts
    portable_archive portable_cluster portable_formats portable_guest proxmox readme systemd)
  python_test(package/${name} 3600 test_${name}.py)
  # They share the package and the Debian root, and the cached kernel with tests/kernel.
  set_tests_properties(package/${name} PROPERTIES LABELS package RESOURCE_LOCK vm
    ENVIRONMENT "${environment}")
endforeach()
set_property(TEST package/devices package/nbd_client APPEND PROPERTY ENVIRONMENT QBD_KERNEL=6.12)
set_property(TEST package/nbd_client_silence APPEND PROPERTY ENVIRONMENT QBD_KERNEL=newest)

python_test(package/services 7200 test_services.py)
set_tests_properties(package/services PROPERTIES LABELS package RUN_SERIAL ON
  ENVIRONMENT "${environment}")

file(STRINGS ../compat/baseline commits)
foreach(commit ${commits})
  string(SUBSTRING ${commit} 0 8 short)
  python_test(package/upgrade_${short} 7200 test_upgrade.py ${commit})
  set_tests_properties(package/upgrade_${short} PROPERTIES LABELS package RUN_SERIAL ON
    ENVIRONMENT "${environment};QBD_KERNEL=newest")
endforeach()

list(GET commits -1 last_release)
foreach(kernel 6.12 newest)
  python_test(package/stock_client_${kernel} 7200 test_stock_client.py ${last_release})
  set_tests_properties(package/stock_client_${kernel} PROPERTIES LABELS package RUN_SERIAL ON
    ENVIRONMENT "${environment};QBD_KERNEL=${kernel}")
endforeach()

python_test(package/arm64 7200 test_arm64.py)
set_tests_properties(package/arm64 PROPERTIES LABELS package RUN_SERIAL ON
  ENVIRONMENT "${environment}")

python_test(package/debian13_clients 1800 test_debian13_clients.py)
set_tests_properties(package/debian13_clients PROPERTIES LABELS package
  ENVIRONMENT "${environment}")

python_test(package/firewalls 1800 test_firewalls.py)
set_tests_properties(package/firewalls PROPERTIES LABELS package ENVIRONMENT "${environment}")

foreach(compiler gcc=16 clang=23)
  string(REPLACE "=" "" name ${compiler})
  python_test(package/${name} 7200 test_compiler.py ${compiler})
  set_tests_properties(package/${name} PROPERTIES LABELS package RUN_SERIAL ON
    ENVIRONMENT "${environment}")
endforeach()

function(fresh_system_test release task)
  python_test(package/debian${release}_${task} 7200 test_fresh_system.py ${release} ${task})
  set_tests_properties(package/debian${release}_${task} PROPERTIES LABELS package RUN_SERIAL ON
    ENVIRONMENT "${environment}")
endfunction()

foreach(release 12 13)
  fresh_system_test(${release} build_deb)
  fresh_system_test(${release} readme)
endforeach()
fresh_system_test(13 arm64)
