/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd cluster, and its verbs for the settings, the tokens, the catalog and the format
 * level. */
#include <inttypes.h>
#include <unistd.h>

#include "base/api/resync_rate.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/reduction.h"
#include "tools/host/command.h"

static void print_setting(const char *key, const char *value)
{
    uint64_t default_rate = 0;
    if (strcmp(key, "resync-floor") == 0)
        default_rate = RESYNC_FLOOR_DEFAULT_BYTES_PER_S;
    else if (strcmp(key, "resync-ceiling") == 0)
        default_rate = RESYNC_CEILING_DEFAULT_BYTES_PER_S;

    printf("%-16s %s", key, value);
    if (default_rate > 0 && strcmp(value, "default") == 0)
        printf(" (%s/s)", units_size(default_rate).s);
    putchar('\n');
}

static int get_settings(struct invocation *in)
{
    const char *key = in->argument[0];
    json_t *all = verb_call(in, "GET", NULL, "/v1/settings"), *value;
    if (!all)
        return -1;

    if (key && !json_object_get(all, key))
        return why_set(&in->why, "there is no setting \"%s\"; %s lists the settings", key,
                       cluster_command(&in->cluster, "qbd cluster get").s);
    if (key)
        return output_result(in, json_object_get(all, key), "%s", json_text_or(all, key, ""));

    if (in->option[VERB_JSON]) {
        output_json(all);
        return 0;
    }

    json_object_foreach(all, key, value)
        print_setting(key, json_text_or(all, key, ""));
    return 0;
}

/* The setting is made, so a failure to ask for this estimate is no error. */
static void print_first_backups(struct invocation *in, const char *template)
{
    json_t *o = verb_call(in, "GET", NULL, "/v1/schedule-templates/%s", template);
    json_t *first = json_object_get(o, "first_backups");
    FILE *f = in->option[VERB_JSON] ? stderr : stdout;
    uint64_t n = json_count(first, "volumes");

    if (json_is_null(first))
        fprintf(f, "this template has no target, so it takes only snapshots\n");
    else if (n > 0)
        fprintf(f,
                "%" PRIu64 " volume%s a first backup, which copies about %s to %s\n"
                "the first run on a volume comes after one interval (%s)\n",
                n, n == 1 ? " gets" : "s get", units_size(json_count(first, "data_bytes")).s,
                json_text(o, "target"), json_text(o, "every"));
}

static int set_setting(struct invocation *in)
{
    const char *key = in->argument[0], *value = in->argument[1];
    json_t *all = reduction_call(in, NULL, "PATCH", json_pack("{s:s}", key, value), "/v1/settings");
    const char *stored = json_text_or(all, key, value);
    bool is_schedule = strcmp(key, "default-schedule") == 0;

    int err = output_result(in, all, "%s is %s", key, is_schedule && !*stored ? "none" : stored);
    if (err == 0 && is_schedule && *stored)
        print_first_backups(in, stored);
    return err;
}

static int upgrade(struct invocation *in)
{
    /* The guide gives this command to scripts without --yes. */
    if (isatty(STDIN_FILENO) &&
        verb_confirm(in, "raises the format level for good, so that no host can return to an "
                         "earlier version") < 0)
        return -1;

    json_t *reply = verb_call(in, "POST", json_object(), "/v1/upgrade");
    int64_t level = json_number_or(reply, "level", 0);
    bool has_risen = level != json_number_or(reply, "previous_level", 0);
    int err = output_result(in, reply, "the cluster is %s at format level %" PRId64,
                            has_risen ? "now" : "already", level);

    json_t *name;
    size_t i;
    json_array_foreach(json_object_get(reply, "multi_writer_volumes"), i, name)
        if (!in->option[VERB_JSON])
            printf("volume %s gets the property multi-writer, because it has two writers or a very "
                   "long list of clients; see qbd volume set --help\n",
                   json_string_value(name));
    return err;
}

static int create_token(struct invocation *in)
{
    json_t *body =
        json_pack("{s:s*, s:s*, s:I}", "role", in->option[VERB_ROLE], "name", in->option[VERB_HOST],
                  "life_seconds", (json_int_t)(in->number.life_ns / NS_PER_S));
    if (in->number.uses)
        json_put_count(body, "uses", in->number.uses);

    json_t *reply = verb_call(in, "POST", body, "/v1/tokens");
    return output_result(in, reply, "%s", json_text_or(reply, "token", ""));
}

static int manage_tokens(struct invocation *in)
{
    static const struct column columns[] = {{"ID", "id", COLUMN_ALWAYS},
                                            {"ROLE", "role", COLUMN_ALWAYS},
                                            {"NAME", "name", COLUMN_HIGH},
                                            {"CREATED_BY", "created_by", COLUMN_LOW},
                                            {"EXPIRES", "expires_at", COLUMN_HIGH},
                                            {"USED_BY", "used_by", COLUMN_MEDIUM},
                                            {"USES_LEFT", "uses_left", COLUMN_HIGH},
                                            {0}};
    const char *id = in->option[VERB_REVOKE], *list = in->option[VERB_LIST];
    if (!id && !list)
        return create_token(in);

    bool describes_new_token = in->option[VERB_ROLE] || in->option[VERB_LIFE] ||
                               in->option[VERB_HOST] || in->option[VERB_USES];
    if ((id && list) || describes_new_token)
        options_fail("use only one of --list, --revoke and the options for a new token");

    if (list)
        return output_list(in, "/v1/tokens", columns);
    return output_result(in, reduction_call(in, NULL, "DELETE", NULL, "/v1/tokens/%s", id),
                         "revoked the token %s", id);
}

static int rebuild_catalog(struct invocation *in)
{
    /* The confirmation holds only for the catalog that exists while the user is asked. */
    bool force = in->option[VERB_FORCE];
    json_t *old = NULL;
    if (force && !in->option[VERB_YES] && !(old = verb_call(in, "GET", NULL, "/v1/catalog")))
        return -1;
    struct basis basis = verb_basis(in, old, old ? "generation" : "", "/v1/catalog");
    if (force &&
        verb_confirm(in, "discards the passwords, the tokens, the mirrors, the racks and the "
                         "unfinished deletions of the old catalog") < 0)
        return -1;

    json_t *body = json_pack("{s:b, s:b}", "rebuild", true, "force", force);
    return output_result(
        in, verb_call_if(in, basis, "POST", body, "/v1/catalog"),
        "created a new catalog, which adopts the volumes that the disks report, and loads the "
        "managers' copy of the configuration; check that with %s, and set the passwords again",
        cluster_command(&in->cluster, "qbd events").s);
}

int command_cluster(int argc, char **argv)
{
    static const struct verb verbs[] = {
        /* These verbs add hosts. */
        {"init", "DRIVE...", "Create a cluster on this host", .command = command_cluster_init},
        {"join", "TOKEN [DRIVE...]", "Add this host to a cluster", .command = command_cluster_join},
        {"token", "", "Print a token for a new host, or for a program", manage_tokens,
         .options = {VERB_JSON, VERB_ROLE, VERB_LIFE, VERB_USES, VERB_HOST, VERB_LIST, VERB_REVOKE,
                     VERB_WIDE, VERB_YES},
         .details = "A token for hosts expires after an hour. A host whose name is in a "
                    "client list needs a token with --name. So does a reinstalled host, whose join "
                    "then revokes its old key. A viewer's token lets a program read the status and "
                    "the metrics. An operator's token also lets it change all but the credentials. "
                    "These two expire only with --life."},

        /* These verbs control the daemons of this host. */
        {"start", "", "Start the daemons of this host", .command = command_cluster_start},
        {"stop", "", "Stop the daemons of this host", .command = command_cluster_stop},
        {"run", "", "Run the daemons of this host in a container", .command = command_cluster_run},

        /* These verbs concern the settings and the format level. */
        {"get", "[KEY]", "Show the settings", get_settings, .options = {VERB_JSON}},
        {"set", "KEY VALUE", "Change a setting", set_setting, .options = {VERB_JSON, VERB_YES},
         .details = "Keys:\n"
                    "  heal-after       How long a disk may be away, such as 15m\n"
                    "  rebalance        Move replicas for even fill and locality: on or off\n"
                    "  resync-floor     The fewest bytes per second of a resync, such as 50M\n"
                    "  resync-ceiling   The most bytes per second of a resync\n"
                    "  default-clients  The client list of new volumes, such as all\n"
                    "  default-class    The class of new volumes, such as ssd, or any or auto\n"
                    "  default-schedule The template that protects all volumes, or none\n"
                    "  keep-trash       How long a deleted volume can be undeleted, such as 7d\n"
                    "  require-tls      Refuse NBD clients without TLS: on or off\n"
                    "  encrypt-data     Encrypt the volumes' data between hosts: on or off\n"
                    "  lease            The length of a front end's lease, such as 2s"},
        {"upgrade", "", "Raise the format level after a software upgrade", upgrade,
         .options = {VERB_JSON, VERB_YES},
         .details = "All daemons must support the new level. It cannot be lowered again, so the "
                    "command asks on a terminal."},

        /* These verbs keep or restore the access to the cluster and its catalog. */
        {"renew", "", "Renew the certificate of this host", .command = command_cluster_renew},
        {"reconnect", "ADDRESS", "Find the cluster at a new address",
         .command = command_cluster_reconnect},
        {"recover-manager", "", "Replace the managers after all are lost",
         .command = command_cluster_recover_manager},
        {"rebuild-catalog", "", "Replace a lost catalog", rebuild_catalog,
         .options = {VERB_JSON, VERB_FORCE, VERB_YES},
         .details = "Start all disks first. The command refuses while a disk may still have the "
                    "old catalog, unless you give --force."},
    };

    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
