/* SPDX-License-Identifier: Apache-2.0 */
/* The commands qbd site and qbd mirror (docs/guide/mirror.md). */
#include <inttypes.h>
#include <stdlib.h>

#include "base/input/secret.h"
#include "base/util/parse.h"
#include "manager/plan/space.h"
#include "tools/lib/common/meter.h"
#include "tools/lib/common/outcome.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/reduction.h"
#include "tools/qbd/manage/volume_list.h"
#include "tools/mirror/process.h"
#include "tools/mirror/site.h"

#define POLL_MS 200u

/* ---- sites ---- */

/* Checks that the other site answers and accepts the token, before the token is stored. */
static int greet_site(const char *token, const char *address, struct why *why)
{
    struct site_client site;
    struct why cause;
    json_auto_t *body = json_pack("{ss}", "step", "hello");
    if (site_open(&site, token, address, why) < 0)
        return -1;

    void *reply = site_ask(&site, body, &(size_t){0}, &cause);
    int err = reply ? 0 : why_set(why, "the site was not added: %s", cause.text);
    site_close(&site);
    free(reply);
    return err;
}

static json_t *split_addresses(const char *list)
{
    struct join_token t = {0};
    json_t *all = json_array();
    if (!join_token_set_addresses(&t, list))
        options_fail(JOIN_ADDRESSES_RULE);

    for (unsigned i = 0; i < t.n_managers; i++)
        json_array_append_new(all, json_lossy_string(t.manager[i]));
    return all;
}

static int add_site(struct invocation *in)
{
    const char *name = in->argument[0], *address = in->argument[2];
    SECRET token = {0};
    if (secret_take_argument("the token", in->argument[1], &token, &in->why) < 0 ||
        greet_site(token.text, address, &in->why) < 0)
        return -1;

    json_t *body = json_pack("{ss ss so*}", "name", name, "token", token.text, "addresses",
                             address ? split_addresses(address) : NULL);
    return output_result(in, verb_call(in, "POST", body, "/v1/sites"),
                         "added site %s; this cluster can now mirror the volumes that it offers",
                         name);
}

static int set_site(struct invocation *in)
{
    const char *name = in->argument[0], *key = in->argument[1], *value = in->argument[2];
    json_t *body = json_object();
    uint64_t rate_bytes;

    if (strcmp(key, "rate") == 0) {
        if (parse_size(value, &rate_bytes) < 0 || rate_bytes > INT64_MAX)
            options_fail("the rate needs a size such as 50M, or 0 for no limit");
        json_put_count(body, "rate_bytes", rate_bytes);
    } else if (strcmp(key, "address") == 0) {
        json_object_set_new(body, "addresses", split_addresses(strcmp(value, "auto") ? value : ""));
    } else {
        options_fail("a site has no setting %s; use rate or address", key);
    }

    return output_result(in, verb_call(in, "PATCH", body, "/v1/sites/%s", name),
                         "the %s of site %s is now %s", key, name, value);
}

static int list_sites(struct invocation *in)
{
    static const struct column columns[] = {{"NAME", "name", COLUMN_ALWAYS},
                                            {"ADDRESSES", "addresses", COLUMN_HIGH},
                                            {"RATE", "rate_bytes", COLUMN_HIGH},
                                            {"CLUSTER", "cluster", COLUMN_LOW},
                                            {0}};
    return output_list(in, "/v1/sites", columns);
}

static int remove_site(struct invocation *in)
{
    return output_result(in,
                         reduction_call(in, NULL, "DELETE", NULL, "/v1/sites/%s", in->argument[0]),
                         "removed site %s; to end its access to this cluster too, revoke its token",
                         in->argument[0]);
}

int command_site(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"add", "NAME TOKEN [ADDRESS]", "Let this cluster fetch from another one", add_site,
         .options = {VERB_JSON},
         .details = "Get TOKEN at the other site, with qbd cluster token --role site. If it is -, "
                    "it is read from standard input. Give ADDRESS as HOST:PORT if the other site's "
                    "managers are behind NAT or a TCP proxy. Separate up to three with commas."},
        {"set", "NAME KEY VALUE", "Change a setting of a site", set_site, .options = {VERB_JSON},
         .details = "rate limits the bytes per second that all mirrors together fetch from the "
                    "site, such as 50M. 0 means no limit. address is ADDRESS as in qbd site add, "
                    "or auto for the addresses that the "
                    "site's managers report."},
        {"list", "", "List the other sites", list_sites, .options = {VERB_JSON, VERB_WIDE}},
        {"remove", "NAME", "Forget the token of a site", remove_site,
         .options = {VERB_JSON, VERB_YES}, .details = "Its mirrors stay, and fall behind."},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}

/* ---- mirrors ---- */

static json_t *list_argument(struct invocation *in)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_WITHOUT_SNAPSHOT);
    json_t *names = json_array();
    for (unsigned i = 0; i < list.n; i++)
        json_array_append_new(names, json_string(list.name[i]));
    return names;
}

static bool has_volume(const json_t *mirror, const char *name)
{
    return json_has_text(json_object_get(mirror, "volumes"), name) ||
           json_has_text(json_object_get(mirror, "paused_volumes"), name);
}

/* Returns the mirror of the first of these volumes that has one, or NULL. */
static json_t *find_mirror(json_t *all, const json_t *names)
{
    json_t *mirror;
    size_t i;
    for (size_t k = 0; k < json_array_size(names); k++)
        json_array_foreach(all, i, mirror)
            if (*output_text(mirror, "id") &&
                has_volume(mirror, json_string_value(json_array_get(names, k))))
                return mirror;
    return NULL;
}

/* Replaces *mirror with its present state, or with NULL if it was removed. */
static int refresh_mirror(struct invocation *in, json_t **mirror)
{
    json_auto_t *all = cluster_call(&in->cluster, "GET", NULL, &in->why, "/v1/mirrors");
    json_auto_t *old = *mirror;
    json_t *one;
    size_t i;

    *mirror = NULL;
    json_array_foreach(all, i, one)
        if (json_text_is(one, "id", output_text(old, "id")))
            *mirror = json_incref(one);
    return all ? 0 : -1;
}

/* Warns of each volume that was in the mirror `before`, and is not in the mirror `after`. */
static void warn_of_departures(struct invocation *in, json_t *before, json_t *after)
{
    json_auto_t *names = json_array();
    json_t *name;
    size_t i;

    json_array_extend(names, json_object_get(before, "volumes"));
    json_array_foreach(json_object_get(before, "paused_volumes"), i, name)
        json_add_unique(names, json_incref(name));

    json_array_foreach(names, i, name)
        if (after && !has_volume(after, json_string_value(name)))
            fprintf(stderr,
                    "%s: warning: volume %s has left the mirror and its history; it keeps its "
                    "role, its data and its snapshots\n",
                    in->name, json_string_value(name));
}

/* Takes the volumes whose secondaries cannot be created out of the mirror, or removes the mirror if
 * no other volume remains. A misspelled name must not stall the other volumes. Returns -1. */
static int withdraw_missing(struct invocation *in, json_t *mirror)
{
    json_t *existing = json_array(), *name;
    size_t i;
    json_array_foreach(json_object_get(mirror, "volumes"), i, name)
        if (!json_has_text(json_object_get(mirror, "missing_volumes"), json_string_value(name)))
            json_array_append(existing, name);
    json_array_foreach(json_object_get(mirror, "paused_volumes"), i, name)
        json_array_append(existing, name);

    json_auto_t *body =
        json_pack("{so ss}", "volumes", existing, "from", output_text(mirror, "site"));
    json_t *reply =
        json_array_size(existing) > 0
            ? verb_call(in, "POST", json_incref(body), "/v1/mirrors")
            : verb_call(in, "DELETE", NULL, "/v1/mirrors/%s", output_text(mirror, "id"));

    return why_set(&in->why, "cannot create the secondaries: %s%s", output_text(mirror, "error"),
                   reply ? "" : "; the mirror keeps trying, see qbd mirror list");
}

static int add_mirror(struct invocation *in)
{
    const char *to = in->option[VERB_TO_SITE], *from = in->option[VERB_FROM_SITE],
               *every = in->option[VERB_EVERY];
    uint64_t every_ns = 0;
    if (!to == !from)
        options_fail("give either --to SITE at the primary, or --from SITE at the secondary");
    if (every && parse_duration(every, &every_ns) < 0)
        options_fail("--every needs a time such as 10s or 5m");

    json_auto_t *names = list_argument(in);
    json_t *all = verb_call(in, "GET", NULL, "/v1/mirrors");
    if (!all)
        return -1;

    json_t *body = json_pack("{sO ss* ss*}", "volumes", names, "to", to, "from", from);
    json_object_update(body, in->properties);
    if (every)
        json_put_count(body, "every_seconds", every_ns / NS_PER_S);

    json_auto_t *mirror = json_incref(reduction_call(in, NULL, "POST", body, "/v1/mirrors"));
    warn_of_departures(in, find_mirror(all, names), mirror);

    /* The first run of the mirror creates the secondaries. Wait for that, so that its failure is
     * reported here. */
    while (json_array_size(json_object_get(mirror, "missing_volumes")) > 0) {
        if (*output_text(mirror, "error"))
            return withdraw_missing(in, mirror);
        clock_sleep_ms(POLL_MS);
        if (refresh_mirror(in, &mirror) == 0 && !mirror)
            why_set(&in->why, "the mirror was removed meanwhile");
    }

    if (to)
        return output_result(in, mirror, "site %s may now read %s; run qbd mirror add --from there",
                             to, in->argument[0]);
    return output_result(
        in, mirror, "the mirror fetches %s from site %s every %s; qbd mirror list shows its lag",
        in->argument[0], from, units_duration(json_count(mirror, "every_seconds") * NS_PER_S).s);
}

static void put_duration(json_t *o, const char *key, const char *from)
{
    uint64_t s = json_count(o, from);
    if (json_is_integer(json_object_get(o, from)))
        json_put_text(o, key, s ? units_duration(s * NS_PER_S).s : "0s");
}

static void print_unreadable(FILE *to, const json_t *mirror)
{
    json_t *range;
    size_t i;
    json_array_foreach(json_object_get(mirror, "unreadable_ranges"), i, range)
        fprintf(to, "%s: reads of %llu bytes at offset %llu fail, as they did at the other site\n",
                json_text(range, "volume"), (unsigned long long)json_count(range, "length"),
                (unsigned long long)json_count(range, "offset"));
}

static int list_mirrors(struct invocation *in)
{
    static const struct column columns[] = {{"VOLUMES", "name", COLUMN_ALWAYS},
                                            {"SITE", "site", COLUMN_HIGH},
                                            {"ROLE", "role", COLUMN_ALWAYS},
                                            {"STATE", "state", COLUMN_ALWAYS},
                                            {"LAG", "lag", COLUMN_ALWAYS},
                                            {"EVERY", "every", COLUMN_MEDIUM},
                                            {"LAST_ROUND", "round_bytes", COLUMN_MEDIUM},
                                            {"RECEIVED", "received_bytes", COLUMN_LOW},
                                            {"ORDER", "order", COLUMN_LOW},
                                            {0}};
    json_t *all = verb_call(in, "GET", NULL, "/v1/mirrors"), *mirror;
    size_t i;
    if (!all || in->option[VERB_JSON])
        return output_rows(in, all, columns);

    json_array_foreach(all, i, mirror) {
        put_duration(mirror, "lag", "lag_seconds");
        put_duration(mirror, "every", "every_seconds");
    }
    output_table(all, columns);

    json_array_foreach(all, i, mirror) {
        json_t *name;
        size_t k;
        if (*output_text(mirror, "error"))
            printf("\n%s: %s\n", output_text(mirror, "name"), output_text(mirror, "error"));
        else if (*output_text(mirror, "way_back_error"))
            printf("\n%s: after a switch, this site could not follow: %s\n",
                   output_text(mirror, "name"), output_text(mirror, "way_back_error"));
        json_array_foreach(json_object_get(mirror, "paused_volumes"), k, name)
            printf("\n%s: volume %s is paused and gets no rounds, because it was deleted or the "
                   "primary does not offer it yet\n",
                   output_text(mirror, "name"), json_string_value(name));
        print_unreadable(stdout, mirror);
    }
    return 0;
}

static int remove_mirror(struct invocation *in)
{
    json_auto_t *names = list_argument(in);
    json_t *all = verb_call(in, "GET", NULL, "/v1/mirrors"), *mirror = find_mirror(all, names),
           *name;
    size_t i;
    if (!mirror)
        return all ? why_set(&in->why, "%s has no mirror; see qbd mirror list", in->argument[0])
                   : -1;

    json_array_foreach(names, i, name)
        if (!has_volume(mirror, json_string_value(name)))
            return why_set(&in->why, "the mirror of %s has no volume %s; leave it out",
                           output_text(mirror, "name"), json_string_value(name));

    return output_result(
        in, reduction_call(in, NULL, "DELETE", NULL, "/v1/mirrors/%s", output_text(mirror, "id")),
        "removed the mirror of %s at this site%s", output_text(mirror, "name"),
        json_text_is(mirror, "role", "primary") || json_text_is(mirror, "role", "unknown")
            ? ""
            : "; the volumes stay secondaries until you delete them, or promote them with --force");
}

/* Returns 0 when the order has ended, and -1 if it has failed or is stuck. */
static int await_order(struct invocation *in, json_t **mirror)
{
    struct meter meter = {stderr, .interval_ms = METER_LINE_MS};
    uint64_t before = json_count(*mirror, "received_bytes"), began_ms = clock_now_ms();
    int err = 0;

    outcome_if_interrupted("the order continues; see qbd mirror list");
    while (!err && *output_text(*mirror, "order") && !*output_text(*mirror, "order_error")) {
        if (clock_now_ms() > began_ms + 1000)
            meter_show(
                &meter, "waiting; received %s",
                units_size(max_u64(json_count(*mirror, "received_bytes"), before) - before).s);
        clock_sleep_ms(POLL_MS);
        err = refresh_mirror(in, mirror);
    }

    meter_erase(&meter);
    if (err)
        return why_append(&in->why, "the order continues, so see qbd mirror list");
    if (*output_text(*mirror, "order_error"))
        return why_set(&in->why, "%s%s", output_text(*mirror, "order_error"),
                       *output_text(*mirror, "order")
                           ? "; some volumes have their new role, and qbd keeps trying the others"
                           : "");
    return 0;
}

/* Waits for the end of an order, and reports its outcome. `accepted` is the reply to the order. */
static int finish_order(struct invocation *in, json_t *accepted)
{
    bool promotes = strcmp(in->verb->name, "promote") == 0, cancels = in->option[VERB_CANCEL];
    if (cancels && !*output_text(accepted, "order"))
        return output_result(in, accepted,
                             "canceled the promotion of %s; to use the other site again, run qbd "
                             "mirror promote --cancel there",
                             output_text(accepted, "name"));

    json_auto_t *mirror = json_incref(accepted);
    if (await_order(in, &mirror) < 0)
        return -1;
    warn_of_departures(in, accepted, mirror);

    /* The list lacks primaries that have no mirror, so this order has promoted the volumes. */
    if (!mirror) {
        mirror = json_copy(accepted);
        json_object_update_new(mirror,
                               json_pack("{ss sn sn}", "role", "primary", "order", "error"));
    }

    const char *name = output_text(mirror, "name");

    /* The order has ended, but the role must also be the requested one. */
    if (json_text_is(mirror, "role", "primary") != promotes ||
        json_text_is(mirror, "role", "mixed"))
        return why_set(&in->why, "another command has ended the order; see qbd mirror list");

    if (cancels)
        return output_result(in, mirror,
                             "called the switch off; this site is the primary of %s again", name);
    if (promotes && json_text_is(accepted, "role", "primary"))
        return output_result(
            in, mirror, "this site was already the primary of %s, so nothing was fetched", name);

    return output_result(in, mirror, "%sd %s; %s", in->verb->name, name,
                         !promotes
                             ? "this site follows the other one as soon as that is the primary"
                         : in->option[VERB_FORCE]
                             ? "if the old primary returns, demote it before its applications start"
                             : "no write was lost");
}

static json_t *send_order(struct invocation *in, json_t *names)
{
    json_t *body =
        json_pack("{sO sb so*}", "volumes", names, "force", in->option[VERB_FORCE] != NULL,
                  "cancel", in->option[VERB_CANCEL] ? json_true() : NULL);
    return reduction_call(in, NULL, "POST", body, "/v1/mirrors/%s", in->verb->name);
}

static int give_order(struct invocation *in)
{
    json_auto_t *names = list_argument(in);
    json_t *accepted = send_order(in, names);
    return accepted ? finish_order(in, accepted) : -1;
}

/* Returns a new array with the mirrors that a promotion concerns.
 *
 * `names` is NULL for --all. That leaves out the secondaries without a mirror, because only the
 * operator knows which of them belong together, and which are obsolete. */
static json_t *choose_mirrors(struct invocation *in, json_t *all, const json_t *names)
{
    json_t *chosen = json_array(), *mirror;
    size_t i;
    json_array_foreach(all, i, mirror) {
        /* With --all, --cancel concerns only the mirrors that are in the middle of a switch. */
        bool is_switching =
            json_text_is(mirror, "role", "demoted") || json_text_is(mirror, "order", "promote");
        bool is_chosen = !names && (!in->option[VERB_CANCEL] || is_switching);

        for (size_t k = 0; k < json_array_size(names); k++)
            is_chosen |= has_volume(mirror, json_string_value(json_array_get(names, k)));

        if (!is_chosen || json_text_is(mirror, "role", "primary"))
            continue;
        if (names || (*output_text(mirror, "site") && !json_text_is(mirror, "state", "paused")))
            json_array_append(chosen, mirror);
        else
            fprintf(stderr, "%s: warning: --all leaves out %s, which is paused or has no mirror\n",
                    in->name, output_text(mirror, "name"));
    }
    return chosen;
}

static void print_undo(const json_t *mirror)
{
    uint64_t need_bytes = json_count(mirror, "undo_need_bytes");
    uint64_t freed_bytes = json_count(mirror, "undo_freed_bytes");
    if (need_bytes == 0 && freed_bytes == 0)
        return;
    fprintf(stderr, "Undoing its unfinished round needs %s%s, and frees up to %s.\n",
            need_bytes ? "up to " : "no space", need_bytes ? units_size(need_bytes).s : "",
            units_size(freed_bytes).s);
}

/* Shows what a forced promotion loses and needs, and asks the operator to confirm it. */
static int confirm_force(struct invocation *in, json_t *chosen)
{
    json_t *mirror;
    size_t i;
    if (!in->option[VERB_FORCE] || json_array_size(chosen) == 0)
        return 0;

    json_array_foreach(chosen, i, mirror) {
        put_duration(mirror, "age", "age_seconds");
        if (*output_text(mirror, "age"))
            fprintf(stderr, "The data of %s is %s old.\n", output_text(mirror, "name"),
                    output_text(mirror, "age"));
        else
            fprintf(stderr, "The age of the data of %s is unknown.\n", output_text(mirror, "name"));
        print_undo(mirror);
        print_unreadable(stderr, mirror);
    }

    return verb_confirm(
        in, "continues without the later writes of the other site, and does not stop that site");
}

static void report_failure(struct invocation *in, json_t *mirror)
{
    fprintf(stderr, "%s: %s: %s\n", in->name, output_text(mirror, "name"), in->why.text);
}

/* All orders run at once, and one that fails does not hold the others back. */
static int order_all(struct invocation *in, json_t *chosen)
{
    json_auto_t *orders = json_array();
    size_t i, n_done = 0, n = json_array_size(chosen);
    json_t *mirror;
    if (n == 0)
        return output_result(in, chosen, "no mirror of this site needs that; see qbd mirror list");

    in->results = json_array();

    /* Appending fails if send_order() has returned NULL. */
    json_array_foreach(chosen, i, mirror)
        if (json_array_append(orders, send_order(in, json_object_get(mirror, "volumes"))) < 0)
            report_failure(in, mirror);

    json_array_foreach(orders, i, mirror) {
        if (finish_order(in, mirror) == 0)
            n_done++;
        else
            report_failure(in, mirror);
    }

    return n_done == n
               ? 0
               : why_set(&in->why, "%zu of the %zu mirrors have failed; see qbd mirror list",
                         n - n_done, n);
}

/* The history may have almost filled a secondary. Rounds delete history to make room, but a primary
 * has no rounds. A failure of this check must not prevent a promotion. */
static void warn_of_full_disk(struct invocation *in)
{
    json_t *disks = verb_call(in, "GET", NULL, "/v1/disks"), *disk;
    size_t i;
    json_array_foreach(disks, i, disk) {
        double percent = json_number_value(json_object_get(disk, "fill_percent"));
        if (space_admits_fill(percent, SPACE_FOR_SNAPSHOT))
            continue;

        fprintf(stderr,
                "%s: warning: disk %s is %.0f %% full, so writes and the way back may lack space; "
                "snapshots keep overwritten data, so delete those that you can spare (see qbd "
                "snapshot list)\n",
                in->name, output_text(disk, "name"), percent);
        return;
    }
}

static int promote(struct invocation *in)
{
    if (!in->argument[0] == !in->option[VERB_ALL_MIRRORS])
        options_fail("give either a volume of the mirror, or --all");
    if (in->option[VERB_FORCE] && in->option[VERB_CANCEL])
        options_fail("specify either --force or --cancel");

    json_auto_t *names = in->argument[0] ? list_argument(in) : NULL;
    json_t *all = verb_call(in, "GET", NULL, "/v1/mirrors");
    json_auto_t *chosen = choose_mirrors(in, all, names);

    if (json_array_size(chosen) > 0 && !in->option[VERB_CANCEL])
        warn_of_full_disk(in);
    if (!all || confirm_force(in, chosen) < 0)
        return -1;
    return names ? give_order(in) : order_all(in, chosen);
}

static int demote(struct invocation *in)
{
    if (!in->argument[0] == !in->option[VERB_ALL_MIRRORS])
        options_fail("give either a volume of the mirror, or --all");
    if (in->argument[0])
        return give_order(in);

    json_t *all = verb_call(in, "GET", NULL, "/v1/mirrors"), *mirror;
    json_auto_t *chosen = json_array();
    size_t i;
    if (!all)
        return -1;
    json_array_foreach(all, i, mirror) {
        bool has_primaries =
            json_text_is(mirror, "role", "primary") || json_text_is(mirror, "role", "mixed");
        if (has_primaries && *output_text(mirror, "site"))
            json_array_append(chosen, mirror);
    }

    size_t n = json_array_size(chosen);
    if (in->option[VERB_FORCE] && n > 0 &&
        verb_confirm(in, "fences all hosts that use the primaries of %zu mirror%s", n,
                     n == 1 ? "" : "s") < 0)
        return -1;
    return order_all(in, chosen);
}

static int run_for_manager(struct invocation *in)
{
    const char *site = getenv("QBD_SITE");
    if (!site)
        return why_set(&in->why, "only the leading manager runs this command");
    if (cluster_open(&in->cluster, &in->where, &in->why) < 0)
        return -1;

    return mirror_process_run(&in->cluster, in->argument[0], site, &in->why);
}

int command_mirror(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"add", "LIST", "Mirror volumes to or from another site", add_mirror,
         .options = {VERB_JSON, VERB_TO_SITE, VERB_FROM_SITE, VERB_EVERY, VERB_YES},
         .property_trait = PROPERTY_AT_MIRROR,
         .details =
             "LIST is one volume, or several as in db,wal. Run the command with --to at the "
             "primary, and then with --from at the other site, where it creates the secondaries. "
             "--every (default: 1m) counts at the secondary. Run it again to change "
             "that, or with a longer or shorter list."},
        {"list", "", "List the mirrors and their lag", list_mirrors,
         .options = {VERB_JSON, VERB_WIDE}},
        {"demote", "[LIST]", "End the role of primary", demote,
         .options = {VERB_JSON, VERB_FORCE, VERB_YES, VERB_ALL_MIRRORS},
         .details = "The volumes then admit no client. --force also fences the attached hosts. "
                    "Together with --all, it asks first."},
        {"promote", "[LIST]", "Make the volumes of this site the primary", promote,
         .options = {VERB_JSON, VERB_FORCE, VERB_YES, VERB_ALL_MIRRORS, VERB_CANCEL},
         .details =
             "It first fetches the last writes from the other site, which must be demoted. With "
             "--force it does not ask that site, and continues from the last complete round. "
             "--cancel ends an unfinished promotion. At the demoted site, it calls the switch off, "
             "and makes that site the primary again."},
        {"remove", "LIST", "End a mirror at this site, and keep its volumes", remove_mirror,
         .options = {VERB_JSON, VERB_YES}},
        {"run", "ID", "Run one round (the manager runs this)", .run = run_for_manager,
         .is_hidden = true},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
