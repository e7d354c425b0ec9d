# SPDX-License-Identifier: Apache-2.0
# The storage plugin for Proxmox VE, with stand-ins for Proxmox (docs/internals/proxmox.md#tests).
set(environment QBD_BIN=${CMAKE_BINARY_DIR}/bin PYTHONDONTWRITEBYTECODE=1
  PYTHONPATH=${CMAKE_SOURCE_DIR}/tests/lib/cluster:${CMAKE_SOURCE_DIR}/tests/kernel)
python_test(proxmox/storage 600 test_storage.py)
python_test(proxmox/second_site 900 test_second_site.py)
python_test(proxmox/guests 3600 test_guests.py)
python_test(proxmox/migration 3600 test_migration.py)
set_tests_properties(proxmox/storage proxmox/second_site proxmox/guests proxmox/migration
  PROPERTIES LABELS proxmox ENVIRONMENT "${environment}")
set_tests_properties(proxmox/guests proxmox/migration PROPERTIES RESOURCE_LOCK vm)
