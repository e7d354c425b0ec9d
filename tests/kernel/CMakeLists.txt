# SPDX-License-Identifier: Apache-2.0
# A real kernel's nbd driver, in a virtual machine.
# kernel_test(NAME SCRIPT [ARGUMENT ...])
function(kernel_test name script)
  python_test(kernel/${name} 1500 ${script} ${ARGN})
  # One virtual machine at a time: they share the cache of the downloaded kernel.
  set_tests_properties(kernel/${name} PROPERTIES LABELS kernel RESOURCE_LOCK vm
    ENVIRONMENT "QBD_BIN=${CMAKE_BINARY_DIR}/bin;PYTHONDONTWRITEBYTECODE=1")
endfunction()

find_package(Threads REQUIRED)
add_executable(rewrite rewrite.c)
target_link_libraries(rewrite PRIVATE Threads::Threads)

kernel_test(ext4 test_kernel.py)
kernel_test(ext4_tls test_kernel.py --tls)
kernel_test(attach test_attach.py)
kernel_test(attach_tls test_attach.py --tls)
kernel_test(exclusive test_exclusive.py)
kernel_test(libvirt test_libvirt.py)

# These tests limit the duration of a failover in an emulated guest, which other tests slow down.
set_tests_properties(kernel/attach kernel/attach_tls PROPERTIES RUN_SERIAL ON)
