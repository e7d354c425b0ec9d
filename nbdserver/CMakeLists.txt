# SPDX-License-Identifier: Apache-2.0
add_compile_options(${QBD_COVERAGE_OPTIONS})

# The manager links this library too, because its catalog is a volume.
library(qbd_volume volume/* volume USES qbd_consensus qbd_base)
library(qbd_nbdserver nbd service USES qbd_volume)

add_executable(qbd-nbdserver attachments.c lender.c main.c processes.c status_socket.c)
target_link_libraries(qbd-nbdserver PRIVATE qbd_nbdserver)
