# SPDX-License-Identifier: Apache-2.0
pkg_check_modules(ZSTD REQUIRED IMPORTED_TARGET GLOBAL libzstd)
pkg_check_modules(MOUNT REQUIRED IMPORTED_TARGET GLOBAL mount)
library(qbd_base redact util input log io process tls uring proto wire status rpc api
  discovery daemon
  USES PkgConfig::URING PkgConfig::OPENSSL isal PkgConfig::JANSSON PkgConfig::ZSTD
  PkgConfig::MOUNT)
