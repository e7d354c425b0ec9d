/* SPDX-License-Identifier: Apache-2.0 */
/* See minority.h. */
#include "base/daemon/minority.h"

#include <stdio.h>

#include "base/daemon/node_dir.h"
#include "base/util/file.h"
#include "base/util/json.h"

#define FILE_NAME "minority.json"

int minority_save(const char *dir, int64_t id, struct why *why)
{
    assert(id != 0);
    json_auto_t *json = json_pack("{sI}", "id", (json_int_t)id);
    return node_json_save(dir, FILE_NAME, json, why);
}

static int64_t load_id(const char *dir)
{
    struct why ignored;
    json_auto_t *json = NULL;
    return node_json_load(dir, FILE_NAME, &json, &ignored) < 0 ? 0 : json_number_or(json, "id", 0);
}

int64_t minority_in_force(const char *host_dir)
{
    int64_t id = load_id(host_dir);
    if (!id)
        return 0;

    /* The order has ended if any daemon of the host has a copy of its id. */
    FILE_WALK w = file_walk("%s/nodes", host_dir);
    while (file_walk_next(&w))
        if (w.name[0] != '.' && load_id(w.path) == id)
            return 0;
    return w.dir ? id : 0;
}
