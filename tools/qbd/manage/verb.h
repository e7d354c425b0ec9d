/* SPDX-License-Identifier: Apache-2.0 */
/* Runs commands of the form `qbd NOUN VERB ARGUMENTS`, which call the managers' API. A table
 * describes the verbs, so that their options, help texts and errors are uniform. */
#ifndef QBD_TOOLS_QBD_MANAGE_VERB_H
#define QBD_TOOLS_QBD_MANAGE_VERB_H

#include "base/api/property.h"
#include "base/util/json.h"
#include "tools/lib/admin/cluster.h"

/* The properties of a volume are further options (base/api/property.h). */
enum verb_option {
    VERB_NO_OPTION, /* It ends a list. */
    VERB_JSON,
    VERB_WIDE,
    VERB_YES,
    VERB_FORCE,
    VERB_SIZE,
    VERB_SHRINK,
    VERB_KEEP_OLD_DATA,
    VERB_ZERO_OLD_DATA,
    VERB_WAIT,
    VERB_FROM,
    VERB_TO,
    VERB_LOST,
    VERB_DRY_RUN,
    VERB_NO_WAIT,
    VERB_CANCEL,
    VERB_QUIET,
    VERB_KEY_FILE,
    VERB_NO_ENCRYPTION,
    VERB_RATE,
    VERB_TO_SITE,
    VERB_FROM_SITE,
    VERB_ALL_MIRRORS,
    VERB_KEEP,
    VERB_FULL,
    VERB_SALVAGE,
    VERB_PART,
    VERB_NO_FREEZE,
    VERB_DEFERRED,
    VERB_ALL,
    VERB_ALL_SCHEDULES,
    VERB_ALL_CLAIMS,
    VERB_ALL_VOLUMES,
    VERB_LATEST,
    VERB_BEFORE,
    VERB_CLUSTER,
    VERB_ROLE,
    VERB_LIFE,
    VERB_USES,
    VERB_HOST,
    VERB_EVERY,
    VERB_AT,
    VERB_SCHEDULE,
    VERB_TEMPLATE,
    VERB_TEMPLATES,
    VERB_BACKUP,
    VERB_KEEP_BACKUPS,
    VERB_LIST,
    VERB_REVOKE,
    VERB_READ_ONLY,
    VERB_CSI,
    VERB_LIMIT,
    VERB_SORT,
    VERB_ONCE,
    VERB_NOW,
    VERB_TRASH,
    VERB_FOLLOW,
    VERB_FORMAT,
    VERB_FOLLOW_BACKING,
    VERB_ALLOW_SHORT,
    VERB_ACCESS_MODE,
    VERB_BLOCK,
    VERB_SECRET,
    VERB_STORAGE_CLASS,
    VERB_OPTIONS
};
#define OPTIONS_PER_VERB_MAX 16u

/* The values of the numeric options. Each is 0 if its option was not given. */
struct verb_numbers {
    uint64_t size_bytes, rate_bytes, life_ns, limit, keep_backups, uses;
};

struct invocation {
    const struct verb *verb;
    const char *name;      /* Such as "qbd volume create". */
    const char **argument; /* A missing argument is NULL, and so is the one after the last. */
    const char *option[VERB_OPTIONS]; /* NULL if it was not given, and "" if it has no value. */
    struct verb_numbers number;
    /* The options that are properties of a volume: the text for each row of property_table or
     * NULL, and an object with the values of those that were given, as members of the API. */
    const char *property_text[PROPERTIES_MAX];
    json_t *properties;
    struct cluster_option where;
    struct cluster_handle cluster;
    struct why why;
    int failure_status; /* The exit status after a failure, if it is not 1. Otherwise 0. */
    json_t *replies;    /* Keeps all replies until the command ends. */
    /* NULL except in run_list. output_result() then collects its JSON in this array. */
    json_t *results;
};

struct verb {
    const char *name;
    /* Such as "NAME SIZE", "NAME..." or "[KEY]". The words NAME, OLD, NEW, DISK, HOST and ID are
     * checked to be valid names, so they are safe in a path. */
    const char *arguments;
    const char *summary;
    int (*run)(struct invocation *in); /* Returns 0, or -1 with the reason in in->why. */
    enum verb_option options[OPTIONS_PER_VERB_MAX];
    /* Optional. Each property of a volume that has this trait is an option too. */
    enum property_trait property_trait;
    /* Optional. It runs in place of `run` if an argument that is a VOLUME has a comma, and must
     * then check the argument NEW. */
    int (*run_list)(struct invocation *in);
    const char *details; /* Optional text for the end of --help. */
    bool is_hidden;      /* Only programs run it, so no list has it. Such verbs come last. */
    /* Set instead of `run` if the verb parses its own arguments. It returns the exit status. */
    int (*command)(int argc, char **argv);
};

bool verb_takes(const struct verb *verb, enum verb_option option);

/* These functions return the exit status. argv[0] is the name for messages. */
int verb_dispatch(const struct verb *verbs, size_t n, int argc, char **argv);
int verb_run(const struct verb *verb, int argc, char **argv);

/* Calls the API, and takes the reference to `body`, which may be NULL. Returns the reply, which
 * the invocation owns, or NULL. After a failed change, in->why also states the outcome. */
json_t *verb_call(struct invocation *in, const char *method, json_t *body, const char *path, ...)
    PRINTF_LIKE(4, 5);
/* The state on which a change is based, because a question has shown it or a value depends on it.
 */
struct basis {
    json_t *expected; /* The invocation owns it. */
    char path[256];   /* A GET of this path returns the subject, or a list that has it. */
};
/* Takes the members `keys`, which are separated by spaces, from `subject`, which may be NULL. */
struct basis verb_basis(struct invocation *in, json_t *subject, const char *keys, const char *path,
                        ...) PRINTF_LIKE(4, 5);
/* Like verb_call(), but fails with the code "changed" unless the basis still holds. Use it for
 * every request that follows verb_confirm(). */
json_t *verb_call_if(struct invocation *in, struct basis basis, const char *method, json_t *body,
                     const char *path, ...) PRINTF_LIKE(5, 6);
/* Returns true if the last call may have changed something although it failed. */
bool verb_outcome_is_unknown(const struct invocation *in);
/* Reads a setting of the cluster that is a time, such as keep-trash. Returns 0 or -1. */
MUST_USE int verb_get_duration(struct invocation *in, const char *setting, uint64_t *ret_ns);
/* Says what would be lost, and asks on a terminal, unless --yes was given. Returns 0 or -1. */
MUST_USE int verb_confirm(struct invocation *in, const char *loss, ...) PRINTF_LIKE(2, 3);
/* Calls `find` for all arguments, and then `destroy` for each result. A misspelled name or a
 * refused confirmation therefore deletes nothing. Returns 0 or -1. */
int verb_delete_each(struct invocation *in,
                     json_t *(*find)(struct invocation *in, const char *name),
                     int (*destroy)(struct invocation *in, const char *name, json_t *found));
/* Returns the text if it is a valid name, and exits otherwise. */
const char *verb_name(struct invocation *in, const char *text);
/* Parses "on" or "off", and exits if the text is anything else. */
bool verb_switch(const char *text);
/* Returns the value of a property, which the caller owns. It exits if the text has the wrong form.
 * The manager checks the range. */
json_t *verb_parse_property(const struct property *p, const char *text);
/* Returns the text of the option for the property with this name, or NULL if it was not given. */
const char *verb_property_text(const struct invocation *in, const char *name);

#endif
