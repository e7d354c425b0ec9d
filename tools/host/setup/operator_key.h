/* SPDX-License-Identifier: Apache-2.0 */
/* The key with which root and the manager use the API
 * (docs/internals/hardening.md#the-operator-key). Only a storage host whose daemons and manager
 * have users of their own has one. On other hosts, these functions do nothing.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_OPERATOR_KEY_H
#define QBD_TOOLS_HOST_SETUP_OPERATOR_KEY_H

#include "tools/host/setup/host.h"

/* As root, it creates the key and its signing request, and replaces a lost key. It asks no daemon.
 */
MUST_USE int operator_key_prepare(const struct host *h, struct why *why);
/* Gets and installs the key's certificate if that is due, or `always`. It needs no leader and no
 * access to the key. */
MUST_USE int operator_key_certify(const struct host *h, bool always, struct why *why);
/* Takes both steps, and waits until the managers have learned of a replaced key. */
MUST_USE int operator_key_renew(const struct host *h, struct why *why);

#endif
