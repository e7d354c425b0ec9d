# SPDX-License-Identifier: Apache-2.0
# What `cmake --install` installs.
include(GNUInstallDirs)

install(TARGETS qbd qbd-replica qbd-nbdserver)

# The units name the programs by their full path, which depends on CMAKE_INSTALL_PREFIX.
foreach(name attach nbdserver replica)
  set(unit qbd-${name}@.service)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS systemd/${unit})
  file(READ systemd/${unit} text)
  string(REPLACE /usr/bin/qbd ${CMAKE_INSTALL_FULL_BINDIR}/qbd text "${text}")
  file(WRITE ${CMAKE_CURRENT_BINARY_DIR}/${unit} "${text}")
  install(FILES ${CMAKE_CURRENT_BINARY_DIR}/${unit} DESTINATION lib/systemd/system)
endforeach()
install(FILES systemd/sysusers.conf DESTINATION lib/sysusers.d RENAME qbd.conf)
install(FILES systemd/tmpfiles.conf DESTINATION lib/tmpfiles.d RENAME qbd.conf)
