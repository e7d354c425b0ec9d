/* SPDX-License-Identifier: Apache-2.0 */
/* See removal.h. */
#include "tools/lib/common/removal.h"

#include <stdio.h>

#include "base/util/types.h"

void removal_print(json_t *reply)
{
    static const struct line {
        const char *heading, *key;
    } lines[] = {
        {"these hosts have not saved the removal yet, and could admit it while they are cut off "
         "from the others (see qbd status):",
         "late_hosts"},
        {"these tokens, which it had created or could intercept, are revoked:",
         "revoked_token_texts"},
        {"it has added these users or set their passwords, and they can still log in:", "users"},
        {"it has admitted these hosts, clients and tokens, which keep their access:", "admitted"}};

    for (const struct line *l = lines; l < lines + ARRAY_LEN(lines); l++) {
        json_t *name, *names = json_object_get(reply, l->key);
        size_t i;
        json_array_foreach(names, i, name)
            printf("%s %s%s", i ? "," : l->heading, json_string_value(name),
                   i + 1 == json_array_size(names) ? "\n" : "");
    }

    if (json_is_true(json_object_get(reply, "has_authority_key")))
        puts("it still has the key of the CA; erase its old /var/lib/qbd, or replace the CA if it "
             "was "
             "stolen (docs/reference/tls.md)");
}
