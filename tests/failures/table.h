/* SPDX-License-Identifier: Apache-2.0 */
/* The table of failures crosses every changing command with every layout and every single failure
 * (docs/internals/testing.md#the-table-of-failures). table.c has the table, and cell.c has the
 * checks of one cell.
 *
 * The cluster is that of cluster_rig.h. The volume db has the snapshot "old", a copy on d2 and a
 * client at fe2. The manager m1 leads.
 *
 * A request is a text such as "DELETE /v1/volumes/$db". $db is the id of db, and $wanted is its
 * number of copies. Any other $NAME is that member of the latest reply to a change that had one. */
#ifndef QBD_TESTS_FAILURES_TABLE_H
#define QBD_TESTS_FAILURES_TABLE_H

#include "tests/lib/manager/cluster_rig.h"

#define DB_MIB 8u

enum contents { CONTENTS_PRESENT, CONTENTS_OLD, CONTENTS_ZERO };

/* It holds if the reply to GET `path` has this text, or lacks it if the text begins with '!'. The
 * path may also be a whole request. */
struct probe {
    const char *path, *text;
};

struct command {
    const char *name, *request;
    struct probe effect; /* It holds from the reply on. */
    struct probe result; /* Optional. It holds when the failure and the work have ended. */
    /* These optional steps come before the failure, in this order. */
    void (*prepare)(void);
    const char *before[2];
    const char *cancels; /* Optional. It is sent just before the command, and may be refused. */

    bool needs_no_client;
    bool may_be_in_effect; /* The effect may hold before the command. */
    bool is_forgotten;     /* The effect lasts only as long as the leader does. */
    /* The data afterwards. By default, db and its contents stay as they are. */
    bool removes_db; /* No client can select db by this name. */
    bool closes_db;  /* The same holds from the preparation until the effect. */
    bool makes_read_only;
    enum contents contents;
    unsigned size_mib;
    const char *new_export;
    enum contents new_contents;
};

struct volume_layout {
    const char *name;
    unsigned n_copies;
    bool is_wide, is_clone, is_coded;
    bool has_witness_host; /* h3 stores only witnesses. */
};

struct failure {
    const char *name;
    void (*begin)(void);
    bool (*is_present)(void);
    void (*end)(void);
    void (*before_command)(void); /* Optional. */
    bool interrupts;      /* It begins when the command's outcome is in doubt, and not before. */
    const char *frontend; /* The data is checked through it. The default is fe1. */
    bool stops_d2, fills_d2, damages_d2;
    /* It may refuse only the cells that host-down refuses too. See check_against_absence(). */
    bool is_like_absence;
    const char *excludes; /* Optional. These commands have no cell, for the reason in failures.c. */
};

/* The first three fields are lists of names, which may have wildcards. */
struct refusal {
    const char *commands, *layouts, *failures;
    const char *message;  /* A part of the error message. */
    const char *reason;   /* Why the command cannot succeed. */
    bool only_waits;      /* The command is accepted with this text, and acts after the failure. */
    bool is_for_new_data; /* New data needs each copy of a coded volume, or beside a witness. */
};

/* Each array ends with a zeroed element. */
extern const struct command commands[];
extern const struct volume_layout layouts[];
extern const struct failure failures[];
extern const struct refusal refusals[];

/* Each cell has a process of its own. */
extern struct cell {
    const struct command *command;
    const struct volume_layout *layout;
    const struct failure *failure;
    const struct refusal *refusal; /* NULL if the command must succeed. */
    const char *wait_text;         /* From a refusal with only_waits, or NULL. */
} cell;

/* ---- cell.c: the steps of a cell, in their order; a failed check ends the process ---- */

void cell_build_layout(void);
void cell_prepare(void);
void cell_begin_failure(void);
void cell_run(void);
_Noreturn void cell_fail(const char *format, ...) PRINTF_LIKE(1, 2);
void cell_tell(const char *format, ...) PRINTF_LIKE(1, 2); /* Prints only in a replay. */

/* ---- operator.c ---- */

void operator_start(void);
void operator_set(const char *name, const char *value);
char *operator_expand(const char *text); /* Replaces the variables and the quotes. */
/* Returns the reply. If `interrupt` is set, it is called as soon as the outcome is in doubt, or
 * else after the reply. In the first case, the result is NULL. */
json_t *operator_try(const char *request, void (*interrupt)(void));
json_t *operator_must(const char *request);
const char *reply_error(const json_t *reply, const char *member); /* "" after a success. */
bool probe_holds(struct probe p);
/* Returns all that commands can change, without the figures that change by themselves. */
json_t *operator_read_state(void);
/* Preparations: */
void add_spare_host(void); /* h4 with d4 */
#define ADD_WAL "POST /v1/volumes {'name':'wal','size_bytes':1048576}"
void add_list(void); /* $wal and db get the snapshot "both". */
void add_dead_disk(void);
void add_orphan(void);

/* ---- mirror.c ---- */

#define ADD_SITE "POST /v1/sites {'name':'b','token':'$token'}"
#define ADD_MIRROR "POST /v1/mirrors {'volumes':['db'],'to':'b'}"
#define DEMOTE "POST /v1/mirrors/demote {'volumes':['db'],'force':true}"
#define RUN_STEP "POST /v1/run-steps {'run':'$run','volume':'db','token':'$token',"

json_t *run_order(void); /* Returns the result in the form of a reply. */
/* Preparations: */
void make_site_token(void);
void add_site(void);
void add_unfinished_round(void);

/* ---- data.c ---- */

void data_write_old(const char *volume);
void data_write_present(void);
/* Writes more than the logs hold, in blocks that are not checked. */
void data_write_bulk(const char *volume);
/* WRITES_AGAIN also expects the blocks of an earlier check with WRITES. */
enum access { ONLY_READS, READS, WRITES, WRITES_AGAIN };
void data_check(const char *export, enum contents contents, unsigned size_mib, enum access access);
/* Returns true for a block that the failure disk-damaged destroys. */
bool data_is_victim(const uint8_t *block);

#endif
