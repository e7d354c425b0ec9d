# SPDX-License-Identifier: Apache-2.0
library(qbd_base util io tls uring proto rpc discovery daemon
  USES PkgConfig::URING PkgConfig::OPENSSL isal PkgConfig::JANSSON)
