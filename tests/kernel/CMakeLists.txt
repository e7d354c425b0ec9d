# SPDX-License-Identifier: Apache-2.0
# A real kernel's nbd driver, in a virtual machine.
set(limit_s 1500)
# kernel_test(NAME SCRIPT [ARGUMENT ...])
function(kernel_test name script)
  python_test(kernel/${name} ${limit_s} ${script} ${ARGN})
  # One virtual machine at a time: they share the cache of the downloaded kernel.
  set_tests_properties(kernel/${name} PROPERTIES LABELS kernel RESOURCE_LOCK vm
    ENVIRONMENT "QBD_BIN=${CMAKE_BINARY_DIR}/bin;PYTHONDONTWRITEBYTECODE=1")
endfunction()

find_package(Threads REQUIRED)
add_executable(rewrite rewrite.c)
target_link_libraries(rewrite PRIVATE Threads::Threads)
add_executable(ring_rewrite ring_rewrite.c)
target_link_libraries(ring_rewrite PRIVATE PkgConfig::URING)

kernel_test(ext4 test_kernel.py)
kernel_test(ext4_tls test_kernel.py --tls)
kernel_test(device_races test_device_races.py)
kernel_test(image test_image.py)
kernel_test(libvirt test_libvirt.py)
kernel_test(libvirt_hook test_libvirt_hook.py)
kernel_test(move_qemu test_move_guest.py qemu)
kernel_test(move_libvirt test_move_guest.py libvirt)
kernel_test(move_lvm test_move_lvm.py)
kernel_test(compose test_compose.py)

# These tests run with the distribution's default kernel, and with Linux 6.12.
foreach(name attach client_host device_users exclusive mixed_load outage stock_client)
  kernel_test(${name} test_${name}.py)
  kernel_test(${name}_6.12 test_${name}.py)
  set_property(TEST kernel/${name}_6.12 APPEND PROPERTY ENVIRONMENT QBD_KERNEL=6.12)
endforeach()

# These tests run with the newest kernel of Debian 13's backports.
foreach(name attach mixed_load outage stock_client)
  kernel_test(${name}_newest test_${name}.py)
  set_property(TEST kernel/${name}_newest APPEND PROPERTY ENVIRONMENT QBD_KERNEL=newest)
endforeach()
set(limit_s 3600)
kernel_test(interrupted_writes test_interrupted_writes.py)
kernel_test(interrupted_writes_512M test_interrupted_writes.py --short-of-memory)
set_property(TEST kernel/interrupted_writes kernel/interrupted_writes_512M
  APPEND PROPERTY ENVIRONMENT QBD_KERNEL=newest)
