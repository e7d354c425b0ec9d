# SPDX-License-Identifier: Apache-2.0
# Tests of the alert rules and the dashboard. They need Prometheus.
python_test(monitoring/rules 300 test_rules.py)
python_test(monitoring/prometheus 600 test_prometheus.py)
set_tests_properties(monitoring/rules monitoring/prometheus PROPERTIES LABELS monitoring
  ENVIRONMENT "QBD_BIN=${CMAKE_BINARY_DIR}/bin;PYTHONDONTWRITEBYTECODE=1")
