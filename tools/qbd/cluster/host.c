/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd host (docs/guide/maintenance.md). */
#include <inttypes.h>

#include "base/api/join_token.h"
#include "tools/lib/common/terminal.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/reduction.h"
#include "tools/host/command.h"
#include "tools/host/disruption.h"

#define NAMES_SHOWN 10u

/* The API's role "manager" does not say what the host stores, so the text for users adds that. */
static void explain_role(const struct invocation *in, json_t *host)
{
    const char *kind = json_is_true(json_object_get(host, "witness")) ? "witness" : "storage";
    bool has_manager = strcmp(output_text(host, "role"), "manager") == 0;
    if (!in->option[VERB_JSON] && json_number_or(host, "disks", 0) > 0)
        json_object_set_new(host, "role",
                            json_sprintf("%s%s", kind, has_manager ? ",manager" : ""));
}

static int list_hosts(struct invocation *in)
{
    static const struct column columns[] = {{"NAME", "name", COLUMN_ALWAYS},
                                            {"ROLE", "role", COLUMN_HIGH},
                                            {"RACK", "rack", COLUMN_MEDIUM},
                                            {"STATE", "state", COLUMN_ALWAYS},
                                            {"MAINTENANCE", "maintenance", COLUMN_HIGH},
                                            {"DISKS", "disks", COLUMN_MEDIUM},
                                            {"CAPACITY", "capacity_bytes", COLUMN_MEDIUM},
                                            {"USED", "used_bytes", COLUMN_LOW},
                                            {"ADDRESS", "address", COLUMN_HIGH},
                                            {"VERSION", "version", COLUMN_HIGH},
                                            {0}};

    json_t *hosts = verb_call(in, "GET", NULL, "/v1/hosts");
    for (size_t i = 0; i < json_array_size(hosts); i++)
        explain_role(in, json_array_get(hosts, i));
    return output_rows(in, hosts, columns);
}

static int print_name(struct invocation *in)
{
    if (cluster_open(&in->cluster, &in->where, &in->why) < 0)
        return -1;
    puts(in->cluster.host);
    return 0;
}

/* Prints one list of a HostLoss (openapi.json), unless it is empty. */
static void print_volumes(const json_t *loss, const char *kind, const char *heading)
{
    char key[32];
    snprintf(key, sizeof key, "%s_count", kind);
    uint64_t n = json_count(loss, key);
    snprintf(key, sizeof key, "%s_volumes", kind);
    const json_t *names = json_object_get(loss, key);

    char list[NAMES_SHOWN * (NAME_MAX_BYTES + 2) + 32] = "";
    size_t len = 0, n_shown = min_u64(json_array_size(names), NAMES_SHOWN);
    for (size_t i = 0; i < n_shown; i++)
        len += (size_t)snprintf(list + len, sizeof list - len, "%s%.63s", i ? ", " : "",
                                json_string_value(json_array_get(names, i)));
    if (n > n_shown)
        snprintf(list + len, sizeof list - len, " and %" PRIu64 " more", n - n_shown);
    if (n > 0)
        terminal_wrap(stdout, 0, 4, "%s: %s\n", heading, list);
}

static void print_loss(const char *host, const json_t *verdict)
{
    const json_t *loss = json_object_get(verdict, "loss");
    uint64_t n_remote = json_count(verdict, "remote_client_count");

    printf("\nIf %s dies:\n", host);
    print_volumes(loss, "attached", "  - its attachments stop");
    if (n_remote > 0)
        printf("  - its remote clients are cut off: %" PRIu64 "\n", n_remote);
    print_volumes(loss, "stopped", "  - these volumes lose their majority, and stop");
    if (json_flag(loss, "stops_catalog"))
        printf("  - the catalog loses its majority, so nothing heals by itself\n");
    print_volumes(loss, "unhealed", "  - these volumes cannot heal, for lack of a place");
    printf("  - healing copies %s\n", units_size(json_count(loss, "copy_bytes")).s);
}

/* A leader of 0.4 ignores the parameter. */
static json_t *ask_about_stop(struct invocation *in)
{
    return verb_call(in, "GET", NULL, "/v1/hosts/%s/ok-to-stop?loss=true", in->argument[0]);
}

static int show_host(struct invocation *in)
{
    static const struct output_field fields[] = {{"name:", "name"},
                                                 {"address:", "address"},
                                                 {"role:", "role"},
                                                 {"manager key:", "manager_key"},
                                                 {"rack:", "rack"},
                                                 {"state:", "state"},
                                                 {"version:", "version"},
                                                 {"maintenance:", "maintenance"},
                                                 {"manages volumes:", "manages_volumes"},
                                                 {"capacity:", "capacity_bytes"},
                                                 {"used:", "used_bytes"},
                                                 {0}};
    static const struct column columns[] = {
        {"DISK", "name", COLUMN_ALWAYS},       {"STATE", "state", COLUMN_ALWAYS},
        {"FILL", "fill_percent", COLUMN_HIGH}, {"CLASS", "class", COLUMN_MEDIUM},
        {"DEVICE", "device", COLUMN_HIGH},     {"DIRECTORY", "directory", COLUMN_MEDIUM},
        {"SERIAL", "serial", COLUMN_LOW},      {0}};

    json_t *host = verb_call(in, "GET", NULL, "/v1/hosts/%s", in->argument[0]);
    json_t *verdict = host ? ask_about_stop(in) : NULL, *loss = json_object_get(verdict, "loss");
    json_t *disks = verdict ? verb_call(in, "GET", NULL, "/v1/disks") : NULL;

    for (size_t i = json_array_size(disks); i-- > 0;)
        if (strcmp(json_text_or(json_array_get(disks, i), "host", ""), in->argument[0]) != 0)
            json_array_remove(disks, i);

    explain_role(in, host);
    if (loss)
        json_object_set(host, "loss", loss);
    int err = output_details(in, host, fields, disks, columns);
    if (!err && loss && !in->option[VERB_JSON])
        print_loss(in->argument[0], verdict);
    return err;
}

/* A host that is already under maintenance is checked too, because a script stops the host as soon
 * as the command succeeds. */
static int confirm_maintenance(struct invocation *in)
{
    json_t *host = verb_call(in, "GET", NULL, "/v1/hosts/%s", in->argument[0]);
    if (!host)
        return -1;

    /* A client host may ask no front end, and the leader refuses its request. */
    if (strcmp(in->cluster.role, "client") == 0)
        return 0;

    /* Other hosts cannot reach the front end of a client host. */
    if (json_text_is(host, "role", "client")) {
        fprintf(stderr,
                "warning: the clients of the client host %s are not known; run qbd attach --list "
                "there\n",
                in->argument[0]);
        return 0;
    }

    /* This host may not know the front end of a host that has just joined or moved. */
    cluster_refresh(&in->cluster);

    struct disruption d = {.host = in->argument[0],
                           .action = "stop",
                           .has_yes = in->option[VERB_YES] != NULL,
                           .is_host_down = json_text_is(host, "state", "down")};
    int err = disruption_confirm(&d, &in->cluster, &in->why);
    if (d.has_refused)
        in->failure_status = DISRUPTION_EXIT_STATUS;
    disruption_clear(&d);
    return err < 0 ? why_append(&in->why, "nothing was changed") : 0;
}

static int set_maintenance(struct invocation *in)
{
    const char *host = in->argument[0];
    bool on = verb_switch(in->argument[1]);
    if (on && confirm_maintenance(in) < 0)
        return -1;

    json_t *body = json_pack("{s:b}", "maintenance", on);
    if (in->option[VERB_FORCE])
        json_put_flag(body, "force", true);

    json_t *reply = verb_call(in, "PATCH", body, "/v1/hosts/%s", host);
    return output_result(in, reply, "%s is %s", host,
                         on ? "under maintenance; its replicas are not replaced while it is away"
                            : "no longer under maintenance");
}

static int set_rack(struct invocation *in)
{
    const char *host = in->argument[0], *rack = in->argument[1];
    json_t *reply =
        reduction_call(in, NULL, "PATCH", json_pack("{s:s}", "rack", rack), "/v1/hosts/%s", host);
    return output_result(in, reply, "%s is in %s%s", host, *rack ? "the rack " : "no rack", rack);
}

static int set_manages_volumes(struct invocation *in)
{
    const char *host = in->argument[0];
    bool on = verb_switch(in->argument[1]);
    json_t *reply =
        verb_call(in, "PATCH", json_pack("{s:b}", "manages_volumes", on), "/v1/hosts/%s", host);
    return output_result(
        in, reply, "%s %s", host,
        on ? "may create, change, use and delete all volumes, except those of the CSI driver"
           : "may not manage volumes; it keeps its attachments, and its place in the volumes' "
             "lists of clients");
}

static int ok_to_stop(struct invocation *in)
{
    json_t *reply = ask_about_stop(in);
    const char *message = json_text_or(reply, "message", "");

    /* The clients are a part of the answer, and a refusal is the only line on stderr. */
    json_t *warnings = in->option[VERB_JSON] ? NULL : json_object_get(reply, "warnings");
    for (size_t i = 0; i < json_array_size(warnings); i++)
        printf("warning: %s\n", json_string_value(json_array_get(warnings, i)));

    const json_t *loss = json_object_get(reply, "loss");
    if (json_flag(reply, "ok") && !in->option[VERB_JSON]) {
        print_volumes(loss, "attached", "note: detach these volumes before the host shuts down");
        print_volumes(loss, "unhealed", "note: these volumes cannot heal if it does not return");
    }

    if (!reply || json_is_true(json_object_get(reply, "ok")))
        return output_result(in, reply, "%s", message);
    if (in->option[VERB_JSON])
        output_json(reply);
    return why_set(&in->why, "%s", message);
}

/* Returns true if the cluster lacks a manager, and has a storage host that could run one. */
static bool could_promote(struct invocation *in)
{
    size_t i;
    struct why ignored;
    unsigned managers = 0, others = 0;
    json_t *host, *hosts = cluster_call(&in->cluster, "GET", NULL, &ignored, "/v1/hosts");

    json_array_foreach(hosts, i, host) {
        managers += strcmp(json_text_or(host, "role", ""), "manager") == 0;
        others += strcmp(json_text_or(host, "role", ""), "storage") == 0;
    }
    json_decref(hosts);
    return managers < JOIN_MANAGERS_MAX && others > 0;
}

static int remove_host(struct invocation *in)
{
    const char *host = in->argument[0];
    json_t *reply = verb_call(in, "DELETE", NULL, "/v1/hosts/%s", host);

    /* A leader that removes its own host may lose the catalog before it can confirm the removal.
     * The next leader then completes it. */
    if (!reply && verb_outcome_is_unknown(in)) {
        struct why first = in->why;
        if (!(reply = verb_call(in, "DELETE", NULL, "/v1/hosts/%s", host)))
            in->why = first;
    }

    const char *advice = reply && !in->option[VERB_JSON] && could_promote(in)
                             ? "\nthe cluster has fewer than three managers; run qbd host promote "
                               "on a storage host that has none"
                             : "";
    int err = output_result(
        in, reply,
        "removed the host %s, and the cluster no longer accepts its certificate; "
        "if it still runs, run qbd cluster stop there; the disks that it has not erased keep their "
        "data, so run qbd-replica erase there before you retire their drives%s",
        host, advice);
    output_removal(in, reply);
    return err;
}

int command_host(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"list", "", "List the hosts", list_hosts, .options = {VERB_JSON, VERB_WIDE}},
        {"show", "HOST", "Show a host and its disks", show_host, .options = {VERB_JSON, VERB_WIDE}},
        {"name", "", "Print the name that this host has in the cluster", .run = print_name},
        {"maintenance", "HOST on|off", "Pause or resume the healing of a host's disks",
         set_maintenance, .options = {VERB_JSON, VERB_FORCE, VERB_YES},
         .details = "It also takes the host's turn to stop. Without --force, a running host gets "
                    "no turn while a volume needs it in place of another host that has one. "
                    "If a stop would cut off a writer, it asks on a terminal. Without a terminal, "
                    "it then exits with 3, unless you add --yes."},
        {"rack", "HOST RACK", "Change the rack of a host", set_rack,
         .options = {VERB_JSON, VERB_YES}},
        {"manage-volumes", "HOST on|off", "Let a client host manage volumes", set_manages_volumes,
         .options = {VERB_JSON},
         .details =
             "A hypervisor without disks needs this right to create volumes and to fence other "
             "hosts. It gets no rights over hosts, disks, settings, schedules and credentials."},
        {"ok-to-stop", "HOST", "Check that all volumes can serve without a host", ok_to_stop,
         .options = {VERB_JSON},
         .details = "The exit status is 0 only if the volumes can serve without the host. It also "
                    "names the clients that a stop cuts off. They do not change the exit status."},
        {"restart", "", "Restart the daemons of this host when that is safe",
         .command = command_host_restart},
        {"promote", "", "Run a manager on this storage host", .command = command_host_promote},
        {"demote", "", "Remove the manager of this host", .command = command_host_demote},
        {"remove", "HOST", "Remove a host whose disks are drained", remove_host,
         .options = {VERB_JSON}},
    };

    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
