# SPDX-License-Identifier: Apache-2.0
# Tests of qbd-csi. They use the helpers of the cluster tests and of the kernel tests.
# csi_test(NAME SECONDS) adds test_NAME.py, with SECONDS as its time limit.
function(csi_test name limit)
  math(EXPR limit "${limit} * ${QBD_TEST_SCALE}")
  python_test(csi/${name} ${limit} test_${name}.py)
  set(environment ASAN_OPTIONS=detect_leaks=0 QBD_BIN=${CMAKE_BINARY_DIR}/bin
    QBD_SCALE=${QBD_TEST_SCALE} PYTHONDONTWRITEBYTECODE=1)
  set_tests_properties(csi/${name} PROPERTIES LABELS csi ENVIRONMENT "${environment}")
endfunction()

# This is qbd-csi with services whose behavior the test of the gRPC server controls.
add_executable(stub-csi stub_services.c $<TARGET_OBJECTS:qbd-csi>)
target_link_libraries(stub-csi PRIVATE qbd_grpc)

# csi_vm_test(NAME SECONDS) adds a test that boots a guest with the kernel of the kernel tests.
function(csi_vm_test name limit)
  csi_test(${name} ${limit})
  set_tests_properties(csi/${name} PROPERTIES RESOURCE_LOCK vm)
endfunction()

csi_vm_test(kubelet 1500)
csi_vm_test(two_nodes 3600)
csi_vm_test(shared_files 5400)
csi_vm_test(node 3000)
csi_vm_test(growth 1500)
csi_vm_test(encrypted 3000)
csi_vm_test(second_site 1500)
csi_vm_test(pods_devices 3600)
set_property(TEST csi/pods_devices APPEND PROPERTY ENVIRONMENT QBD_KERNEL=newest)
csi_vm_test(pods_upgrade 5400)
csi_test(pods 3600)
csi_test(pods_admission 1800)
csi_test(pods_backups 1800)
csi_test(claims 600)
csi_test(chart 600)
csi_test(failover 1200)
csi_test(shares 900)
csi_test(nfs_relay 300)
csi_test(nomad 600)
csi_test(grpc 300)
csi_test(protocol 120)
csi_test(controller 2400)
