/* SPDX-License-Identifier: Apache-2.0 */
/* Prepares a mirror of db, and does the work of its runs. The other site never answers. */
#include <stdlib.h>

#include "base/api/join_token.h"
#include "tests/failures/table.h"
#include "tools/mirror/run.h"

static json_t *call_here(struct mirror_io *io, unsigned thread, const char *method,
                         const char *path, json_t *body, struct why *why)
{
    char *request;
    assert_true(asprintf(&request, "%s %s %s", method, path, json_dumps(body, JSON_COMPACT)) > 0);
    for (char *quote; (quote = strchr(request, '\''));)
        *quote = '`';
    json_t *reply = operator_try(request, NULL);
    const char *message = reply_error(reply, "message");
    return *message && why_set(why, "%s", message) ? NULL : reply;
}

static void sleep_ms(struct mirror_io *io, unsigned ms)
{
    sim_run_for(cluster->world, ms * NS_PER_MS);
}

json_t *run_order(void)
{
    struct mirror_io io = {.call = call_here, .sleep = sleep_ms};
    struct why why;
    if (mirror_run(&io, operator_expand("$run"), &why) < 0)
        return json_pack("{s{ss ss}}", "error", "code", "refused", "message", why.text);
    return json_object();
}

void make_site_token(void)
{
    struct join_token token = {
        .cluster = {{1}}, .n_managers = 1, .manager = {"192.0.2.1:1"}, .n_keys = 1};
    char text[JOIN_TOKEN_TEXT_MAX];
    join_token_format(&token, text);
    operator_set("token", text);
}

void add_site(void)
{
    make_site_token();
    operator_must(ADD_SITE);
}

void add_unfinished_round(void)
{
    add_site();
    operator_must(ADD_MIRROR);
    operator_must(DEMOTE);
    operator_must(RUN_STEP "'step':'begin'}");
}
