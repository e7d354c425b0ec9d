/* SPDX-License-Identifier: Apache-2.0 */
/* A target and a cluster in memory, for the real command qbd backup. The linker puts them in place
 * of the directory target, the managers' API and the NBD connections. The steps of a command run in
 * one thread, so the operations on the target have a fixed order. */
#ifndef QBD_TESTS_LIB_BACKUP_WORLD_H
#define QBD_TESTS_LIB_BACKUP_WORLD_H

#include "tools/lib/transfer/target.h"

#define WORLD_FILES 64u
#define WORLD_OPERATIONS 1024u
/* Only the first four blocks of the volume's two regions have data. Each repeats one byte. */
#define WORLD_BLOCKS 8u
struct image {
    uint8_t block[WORLD_BLOCKS];
};

/* All state that outlives a command. A test can copy it. */
extern struct world {
    struct file {
        char key[TARGET_KEY_BYTES]; /* Empty if the slot is free. */
        uint8_t data[1024];
        size_t len;
        int64_t modified_s;
    } file[WORLD_FILES];
    struct world_snapshot {
        char id[33], name[NAME_MAX_BYTES];
        const char *state; /* A static text, or NULL after the deletion. */
        int position, year;
        struct image image;
    } snapshot[16];
    unsigned n_snapshots;
    uint8_t cluster; /* The first byte of its id. */
    int position, year, token;
    int64_t now_s;
    struct image volume, restored;
    unsigned unreadable;                /* A bit for each block of the volume. */
    char restored_name[NAME_MAX_BYTES]; /* Empty if that volume does not exist. */
} world;

enum operation { OP_GET = 1, OP_PUT = 2, OP_REMOVE = 4, OP_LIST = 8, OP_SYNC = 16, OP_ANY = 31 };

enum fault {
    FAULT_NONE,
    /* These faults affect one operation. */
    FAULT_REFUSE,
    FAULT_LOSE_REPLY, /* The operation takes effect, and fails. */
    FAULT_OMIT,       /* It succeeds without an effect, or finds nothing. */
    FAULT_TRUNCATE,
    FAULT_LIE,       /* One bit is wrong, or a listing has wrong sizes, times and names. */
    FAULT_INTERLUDE, /* The command stalls while plan.interlude runs. */
    /* These faults last until the command ends. */
    FAULT_KILL,
    FAULT_HANG,   /* All operations time out, and the first one takes effect. */
    FAULT_VANISH, /* No file can be read or listed. */
    /* These faults last until the plan is replaced. */
    FAULT_DELAY, /* The listings, except that of the locks, show the time of the fault. */
    FAULT_HIDE,  /* The listings omit the manifests of the newest snapshot. */
    FAULT_FULL,
    FAULT_NO_REMOVE,
    FAULTS
};

extern struct plan {
    enum fault fault;
    unsigned at; /* The number of the operation, from 0. */
    void (*interlude)(void);
    unsigned recovers_at; /* The restored volume loses its data at this request, from 1. */
    /* The results. */
    unsigned n_operations, n_requests, n_listed_manifests;
    enum operation operation[WORLD_OPERATIONS];
    bool has_spoiled_object;
} plan;

/* Runs qbd backup with these words, and returns its exit status. */
int world_run(const char *words, ...) PRINTF_LIKE(1, 2);
extern char world_output[8192]; /* Of the last command. */

struct world_snapshot *world_take_snapshot(const char *name);
/* Returns the first file whose key matches the shell pattern, or NULL. */
struct file *world_find(const char *pattern, ...) PRINTF_LIKE(1, 2);

#endif
