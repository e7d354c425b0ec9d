/* SPDX-License-Identifier: Apache-2.0 */
/* See host_record.h. */
#include "manager/catalog/host_record.h"

DEFINE_RECORD_GET(host, HOST_KIND)
DEFINE_RECORD_NEXT(host, HOST_KIND)
DEFINE_RECORD_CHANGES(host)
DEFINE_RECORD_SAVE(host, HOST_KIND)
