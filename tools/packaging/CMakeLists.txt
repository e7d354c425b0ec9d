# SPDX-License-Identifier: Apache-2.0
# What `cmake --install` installs.
include(GNUInstallDirs)

install(TARGETS qbd qbd-replica qbd-nbdserver qbd-manager)

# The units name the programs by their full path. They are written during the installation, because
# `cmake --install --prefix` can change that path after the configuration.
foreach(name attach@ manager@ nbdserver@ renew replica@)
  set(unit qbd-${name}.service)
  install(CODE "
    get_filename_component(prefix \"\${CMAKE_INSTALL_PREFIX}/\" ABSOLUTE)
    get_filename_component(bindir [[${CMAKE_INSTALL_BINDIR}]] ABSOLUTE BASE_DIR \"\${prefix}\")
    file(READ [[${CMAKE_CURRENT_SOURCE_DIR}/systemd/${unit}]] text)
    string(REPLACE /usr/bin/qbd \"\${bindir}/qbd\" text \"\${text}\")
    file(WRITE [[${CMAKE_CURRENT_BINARY_DIR}/${unit}]] \"\${text}\")")
  install(FILES ${CMAKE_CURRENT_BINARY_DIR}/${unit} DESTINATION lib/systemd/system)
endforeach()
install(FILES systemd/sysusers.conf DESTINATION lib/sysusers.d RENAME qbd.conf)
install(FILES systemd/tmpfiles.conf DESTINATION lib/tmpfiles.d RENAME qbd.conf)
