# SPDX-License-Identifier: Apache-2.0
# What `cmake --install` installs.
include(GNUInstallDirs)

install(TARGETS qbd qbd-replica qbd-nbdserver qbd-manager qbd-csi)
# qbd backup open looks for its plugin in ../lib/qbd, from the directory of the program.
install(TARGETS nbdkit-qbd-plugin LIBRARY DESTINATION ${CMAKE_INSTALL_BINDIR}/../lib/qbd)

# This target builds all that is installed, and no tests.
add_custom_target(product)
add_dependencies(product qbd qbd-replica qbd-nbdserver qbd-manager qbd-csi manual)

# The units name the programs by their full path. They are written during the installation, because
# `cmake --install --prefix` can change that path after the configuration.
foreach(name attach@ devices drives encrypted manager@ nbdserver@ renew replica@ shutdown)
  set(unit qbd-${name}.service)
  install(CODE "
    get_filename_component(prefix \"\${CMAKE_INSTALL_PREFIX}/\" ABSOLUTE)
    get_filename_component(bindir [[${CMAKE_INSTALL_BINDIR}]] ABSOLUTE BASE_DIR \"\${prefix}\")
    file(READ [[${CMAKE_CURRENT_SOURCE_DIR}/systemd/${unit}]] text)
    string(REPLACE /usr/bin/qbd \"\${bindir}/qbd\" text \"\${text}\")
    file(WRITE [[${CMAKE_CURRENT_BINARY_DIR}/${unit}]] \"\${text}\")")
  install(FILES ${CMAKE_CURRENT_BINARY_DIR}/${unit} DESTINATION lib/systemd/system)
endforeach()
install(FILES helm/qbd-csi/files/alerts.yml monitoring/dashboard.json
  DESTINATION ${CMAKE_INSTALL_DATADIR}/qbd/monitoring)
install(FILES ansible/qbd.yml DESTINATION ${CMAKE_INSTALL_DATADIR}/qbd/ansible)
install(FILES systemd/sysctl.conf DESTINATION lib/sysctl.d RENAME 10-qbd.conf)
install(FILES systemd/sysusers.conf DESTINATION lib/sysusers.d RENAME qbd.conf)
install(FILES systemd/tmpfiles.conf DESTINATION lib/tmpfiles.d RENAME qbd.conf)
install(FILES systemd/udev.rules DESTINATION lib/udev/rules.d RENAME 59-qbd.rules)
install(FILES systemd/drives.rules DESTINATION lib/udev/rules.d RENAME 91-qbd-drives.rules)
# libvirt and needrestart search only /etc, so the packages have copies there.
install(FILES needrestart.conf DESTINATION ${CMAKE_INSTALL_DATADIR}/qbd)
install(PROGRAMS libvirt-hook DESTINATION ${CMAKE_INSTALL_DATADIR}/qbd)
# Pacemaker searches only /usr/lib/ocf, so another prefix needs a link there.
install(PROGRAMS pacemaker/volume DESTINATION lib/ocf/resource.d/qbd)

# The manual pages. To read one before it is installed, run `man -M build/release/man qbd`.
find_program(SCDOC scdoc)
if(NOT SCDOC)
  message(FATAL_ERROR "The manual pages need scdoc, which is missing. "
    "Run 'tools/install-packages build' (Debian package: scdoc).")
endif()
set(pages ${CMAKE_BINARY_DIR}/man/man8)
file(GLOB texts CONFIGURE_DEPENDS ${CMAKE_SOURCE_DIR}/docs/man/*.scd)
add_custom_command(OUTPUT manual.stamp
  COMMAND ${CMAKE_COMMAND} -E rm -rf ${pages}
  COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/manual.py
    ${CMAKE_RUNTIME_OUTPUT_DIRECTORY} ${CMAKE_SOURCE_DIR}/docs/man ${pages}
    ${CMAKE_CROSSCOMPILING_EMULATOR}
  COMMAND ${CMAKE_COMMAND} -E touch manual.stamp
  DEPENDS manual.py ${texts} qbd qbd-replica qbd-nbdserver qbd-manager qbd-csi
  COMMENT "Writing the manual pages")
set(agent_text ${CMAKE_CURRENT_SOURCE_DIR}/pacemaker/ocf_qbd_volume.scd)
set(agent_page ${CMAKE_BINARY_DIR}/man/man7/ocf_qbd_volume.7)
add_custom_command(OUTPUT ${agent_page}
  COMMAND ${CMAKE_COMMAND} -E make_directory ${CMAKE_BINARY_DIR}/man/man7
  COMMAND ${SCDOC} < ${agent_text} > ${agent_page}
  DEPENDS ${agent_text})
add_custom_target(manual ALL DEPENDS manual.stamp ${agent_page})
install(DIRECTORY ${pages} ${CMAKE_BINARY_DIR}/man/man7 TYPE MAN)
install(DIRECTORY ${CMAKE_SOURCE_DIR}/docs/ TYPE DOC PATTERN man EXCLUDE)
install(FILES completion.bash
  DESTINATION ${CMAKE_INSTALL_DATADIR}/bash-completion/completions RENAME qbd)
