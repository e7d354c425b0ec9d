# SPDX-License-Identifier: Apache-2.0
# Runs real NBD clients against the NBD server code alone, with an export in memory on the io_uring
# reactor. Each check and socket type is a separate test, so a missing client skips only its tests.
add_executable(nbd_memory_server nbd_memory_server.c memory_export.c)
target_link_libraries(nbd_memory_server PRIVATE qbd_nbdserver)

set(check_clients ${CMAKE_CURRENT_SOURCE_DIR}/check_clients.py)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${check_clients})
execute_process(COMMAND /usr/bin/python3 ${check_clients} --list
  OUTPUT_VARIABLE checks OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
string(REPLACE "\n" ";" checks "${checks}")
foreach(check ${checks})
  add_test(NAME nbd/unix/${check} COMMAND /usr/bin/python3 ${check_clients}
    --server $<TARGET_FILE:nbd_memory_server> ${check})
  add_test(NAME nbd/tcp/${check} COMMAND /usr/bin/python3 ${check_clients}
    --server $<TARGET_FILE:nbd_memory_server> --tcp ${check})
  set_tests_properties(nbd/unix/${check} nbd/tcp/${check} PROPERTIES
    LABELS nbd SKIP_RETURN_CODE 77 TIMEOUT 300)
endforeach()

# The same over TLS, with the certificates of qbd pki.
set(check_tls ${CMAKE_CURRENT_SOURCE_DIR}/check_tls.py)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${check_tls})
execute_process(COMMAND /usr/bin/python3 ${check_tls} --list
  OUTPUT_VARIABLE checks OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
string(REPLACE "\n" ";" checks "${checks}")
foreach(check ${checks})
  add_test(NAME nbd/tls/${check} COMMAND /usr/bin/python3 ${check_tls}
    --server $<TARGET_FILE:nbd_memory_server> --qbd $<TARGET_FILE:qbd> ${check})
  set_tests_properties(nbd/tls/${check} PROPERTIES LABELS nbd SKIP_RETURN_CODE 77 TIMEOUT 300)
endforeach()
