/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd config (docs/reference/settings.md). The manager checks the file, plans the
 * changes and makes them. This file only asks and prints. */
#include <stdlib.h>
#include <unistd.h>

#include "base/api/config_limit.h"
#include "base/input/json_text.h"
#include "base/io/error.h"
#include "base/util/must.h"
#include "tools/lib/common/outcome.h"
#include "tools/qbd/manage/output.h"

/* Other requests may keep changing what the file describes. */
#define PLANS_MAX 5u
#define REPEAT_ADVICE "give the command again to make the remaining changes"

static int export_config(struct invocation *in)
{
    json_t *document = verb_call(in, "GET", NULL, CONFIG_PATH), *volume;
    const char *name;
    if (!document)
        return -1;

    json_object_foreach(json_object_get(document, "volumes"), name, volume)
        if (!json_object_get(volume, "size_bytes"))
            fprintf(stderr,
                    "%s: warning: no disk reports the volume %s, so its size and its properties "
                    "are missing\n",
                    in->name, name);
    output_json(document);
    return 0;
}

/* ---- the file ---- */

static json_t *read_document(const char *path, struct why *why)
{
    FILE *f = strcmp(path, "-") == 0 ? stdin : fopen(path, "re");
    if (!f) {
        why_set(why, "%s", error_text(-errno));
        return NULL;
    }

    char *text = must_realloc(NULL, CONFIG_MAX_BYTES + 1);
    size_t len = fread(text, 1, CONFIG_MAX_BYTES + 1, f);
    json_t *document = NULL;
    if (ferror(f))
        why_set(why, "%s", error_text(-errno));
    else if (len > CONFIG_MAX_BYTES)
        why_set(why, "it is larger than %u MiB; divide its volumes among several files",
                CONFIG_MAX_MIB);
    else if (len == 0)
        why_set(why, "it is empty");
    else
        document = json_text_parse_object(text, len, why);

    free(text);
    if (f != stdin)
        fclose(f);
    return document;
}

/* ---- applying it ---- */

struct application {
    struct invocation *in;
    json_t *document;
    json_t *result;          /* The last ConfigResult (openapi.json). The invocation owns it. */
    json_t *done, *warnings; /* Those of all results. */
    bool has_changed;
};

static size_t count(const struct application *a, const char *list)
{
    return json_array_size(json_object_get(a->result, list));
}

static void print_changes(FILE *f, const char *prefix, const json_t *changes)
{
    for (size_t i = 0; i < json_array_size(changes); i++) {
        const json_t *change = json_array_get(changes, i);
        const char *error = json_text(json_object_get(change, "error"), "message");
        fprintf(f, "%s%s%s%s\n", prefix, json_text(change, "message"), *error ? ": " : "", error);
    }
    fflush(f);
}

static void print_plan(const struct application *a, FILE *f)
{
    const json_t *notes = json_object_get(a->result, "notes");
    const json_t *reductions = json_object_get(a->result, "reductions");
    for (size_t i = 0; i < json_array_size(notes); i++)
        fprintf(f, "note: %s\n", json_text_at(notes, i));
    print_changes(f, "", json_object_get(a->result, "changes"));
    for (size_t i = 0; i < json_array_size(reductions); i++)
        fprintf(f, "This %s.\n", json_text(json_array_get(reductions, i), "message"));
    fflush(f);
}

static int make_plan(struct application *a)
{
    struct invocation *in = a->in;
    json_t *plan = verb_call(in, "POST", json_incref(a->document), CONFIG_PATH "?dry_run=true");
    if (!plan && strcmp(in->cluster.api.code, "invalid") == 0) {
        struct why reason = in->why;
        return why_set(&in->why, "%s: %s", in->argument[0], reason.text);
    }
    if (!plan)
        return -1;

    /* With --json, only a question needs the text. */
    a->result = plan;
    bool asks = count(a, "reductions") > 0 && !in->option[VERB_YES] && !in->option[VERB_DRY_RUN];
    if (!in->option[VERB_JSON] || asks)
        print_plan(a, in->option[VERB_JSON] ? stderr : stdout);
    return 0;
}

/* Each request makes a part of the plan, and names the plan for the rest. */
static int follow_plan(struct application *a)
{
    struct invocation *in = a->in;
    while (count(a, "changes") > 0 && count(a, "failed") == 0) {
        json_t *result = verb_call(in, "POST", json_incref(a->document), CONFIG_PATH "?plan=%.64s",
                                   json_text(a->result, "plan"));
        if (!result) {
            a->has_changed |= verb_outcome_is_unknown(in);
            return -1;
        }

        a->result = result;
        a->has_changed |= json_flag(result, "changed");
        json_array_extend(a->done, json_object_get(result, "done"));
        json_array_extend(a->warnings, json_object_get(result, "warnings"));
        output_warnings(in->name, result);
        if (count(a, "changes") > 0 && count(a, "failed") == 0)
            fprintf(stderr, "%s: %zu changes are made, and %zu are left\n", in->name,
                    json_array_size(a->done), count(a, "changes"));
    }

    const json_t *first = json_array_get(json_object_get(a->result, "failed"), 0);
    if (first)
        return why_set(&in->why, "%s", json_text(json_object_get(first, "error"), "message"));
    return 0;
}

/* A plan that has changed is shown and confirmed anew. */
static int plan_and_apply(struct application *a)
{
    struct invocation *in = a->in;
    for (unsigned n = 1;; n++) {
        if (make_plan(a) < 0)
            return -1;
        if (in->option[VERB_DRY_RUN])
            return 0;
        if (count(a, "reductions") > 0 &&
            verb_confirm(in, "reduces the protection of your data") < 0)
            return -1;

        int err = follow_plan(a);
        if (err == 0 || strcmp(in->cluster.api.code, "changed") != 0 || n == PLANS_MAX)
            return err;
        fprintf(stderr, "%s: the cluster has changed meanwhile, so this is a new plan\n", in->name);
    }
}

/* The last request may have changed nothing, but the command has. */
static void explain_failure(struct application *a)
{
    struct invocation *in = a->in;
    char *claim = strstr(in->why.text, "; nothing was changed");
    if (claim)
        *claim = '\0';

    bool is_in_doubt = verb_outcome_is_unknown(in);
    if (!in->option[VERB_JSON]) {
        print_changes(stdout, "done: ", a->done);
        print_changes(stdout, "failed: ", json_object_get(a->result, "failed"));
        print_changes(stdout, is_in_doubt ? "unknown: " : "not done: ",
                      json_object_get(a->result, "changes"));
    }

    size_t n_done = json_array_size(a->done);
    why_append(&in->why, "%s%zu of %zu changes are made; " REPEAT_ADVICE,
               is_in_doubt ? "at least " : "", n_done,
               n_done + count(a, "failed") + count(a, "changes"));
}

static void print_outcome(const struct application *a)
{
    size_t n = a->in->option[VERB_DRY_RUN] ? count(a, "changes") : json_array_size(a->done);
    if (n == 0)
        puts("nothing was changed, because the cluster matches the file");
    else if (a->in->option[VERB_DRY_RUN])
        printf("would make %zu change%s; nothing was changed\n", n, n == 1 ? "" : "s");
    else
        printf("made %zu change%s\n", n, n == 1 ? "" : "s");
}

static int apply_config(struct invocation *in)
{
    struct why reason;
    json_auto_t *document = read_document(in->argument[0], &reason);
    if (!document)
        return why_set(&in->why, "%s: %s; nothing was changed", in->argument[0], reason.text);

    json_auto_t *done = json_array(), *warnings = json_array();
    struct application a = {.in = in, .document = document, .done = done, .warnings = warnings};
    int err = plan_and_apply(&a);
    if (err < 0 && !a.has_changed && count(&a, "failed") == 0)
        return -1;

    if (err < 0)
        explain_failure(&a);
    if (!in->option[VERB_DRY_RUN])
        json_object_update_new(a.result, json_pack("{sb sO sO}", "changed", a.has_changed, "done",
                                                   done, "warnings", warnings));
    if (in->option[VERB_JSON])
        output_json(a.result);
    else if (err == 0)
        print_outcome(&a);
    return err;
}

int command_config(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"export", "", "Print the settings, templates, volumes and users as JSON", export_config,
         .options = {VERB_JSON}, .details = "The output has no passwords and no keys."},
        {"apply", "FILE", "Make the cluster match such a file", apply_config,
         .options = {VERB_JSON, VERB_DRY_RUN, VERB_YES},
         .details = "The command checks the whole file first, and shows the changes. It never "
                    "deletes or shrinks, and asks before it reduces a protection. The FILE - is "
                    "standard input."},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
