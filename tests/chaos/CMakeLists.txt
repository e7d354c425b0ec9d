# SPDX-License-Identifier: Apache-2.0
# The chaos test with real daemons. The long run draws a new seed.
if(NOT LIBNBD_FOUND)
  return()
endif()
python_test(chaos/short 1200 test_chaos.py --seed 160 --minutes 2)
python_test(chaos/hour 4800 test_chaos.py --minutes 60)
python_test(chaos/hour_coded 4800 test_chaos.py --minutes 60 --layouts mixed)
python_test(chaos/mirror 3000 test_mirror.py --minutes 30)
set_tests_properties(chaos/short chaos/hour chaos/hour_coded chaos/mirror PROPERTIES LABELS chaos
  ENVIRONMENT "QBD_BIN=${CMAKE_BINARY_DIR}/bin;PYTHONDONTWRITEBYTECODE=1")
