# SPDX-License-Identifier: Apache-2.0
# The planner alone, on a model of a cluster (docs/internals/placement.md).
add_library(plan_model STATIC model.c)
target_link_libraries(plan_model PUBLIC qbd_analysis m)

add_executable(qbd-plan-years years.c)
target_link_libraries(qbd-plan-years PRIVATE plan_model)
foreach(disks 100 1000)
  add_test(NAME plan/years_${disks} COMMAND qbd-plan-years ${disks})
  set_tests_properties(plan/years_${disks} PROPERTIES LABELS plan TIMEOUT 900)
endforeach()
add_test(NAME plan/width COMMAND qbd-plan-years --width 100)
set_tests_properties(plan/width PROPERTIES LABELS plan TIMEOUT 900)
