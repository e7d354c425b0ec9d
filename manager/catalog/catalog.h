/* SPDX-License-Identifier: Apache-2.0 */
/* The catalog: JSON records in a volume, one in each block (docs/internals/cluster.md).
 *
 * A record is an object that is identified by its strings "kind" and "key". All records are kept in
 * memory. A change is visible at once, and changes become durable in the order of the calls. Call
 * catalog_sync() before acting on a change.
 *
 * Each kind has a struct and a table of its fields, in the files KIND_record.h and KIND_record.c of
 * this folder. manager/schedule/schedule.h has those of a schedule, and manager/history/ defines
 * the pages of events and of samples. A kind has those of these functions that it needs:
 *
 *   KIND_record_decode()   Returns the struct for a record's JSON, which may be NULL.
 *   KIND_record_get()      Returns the struct for a key. `exists` is false if there is no record.
 *   KIND_record_next()     Like catalog_next(). It returns false after the last record.
 *   KIND_record_changes()  Returns the changes for catalog_update() that lead to the given struct.
 *   KIND_record_save()     Creates or changes the record. It fails like catalog_update().
 *
 * A missing member reads as "", 0, false or NULL, unless the struct says otherwise. The texts and
 * the JSON in a struct belong to the catalog, and are valid until the record changes.
 *
 * To change a record, get its struct, set some fields, and save it under the same key before
 * anything else changes that record. Only the fields that differ are written. The members and
 * values of a later version therefore survive. */
#ifndef QBD_MANAGER_CATALOG_CATALOG_H
#define QBD_MANAGER_CATALOG_CATALOG_H

#include <jansson.h>

#include "base/io/io.h"

#define CATALOG_NAME ".catalog"
#define CATALOG_BLOCKS 16384u

struct catalog;
struct export;

/* Returns a record or NULL. It is valid until its next change, and the caller must not alter it. */
json_t *catalog_get(const struct catalog *c, const char *kind, const char *key);
/* Returns an object that maps the keys of one kind to their records, or NULL. Use
 * json_object_foreach_safe() if the loop deletes the current record. */
json_t *catalog_all(const struct catalog *c, const char *kind);

/* A position among the records of one kind. A zeroed struct is the start. */
struct catalog_cursor {
    bool has_begun;
    void *next;
};

/* Returns the next record of a kind, or NULL after the last one. Between two calls, the caller may
 * change any record, and delete the one that it has just got. */
json_t *catalog_next(const struct catalog *c, const char *kind, struct catalog_cursor *at);

/* Creates a record or changes some of its members, and keeps all others. A member that is null in
 * `changes` is removed. The call takes the reference to `changes`. Returns 0, -ENOSPC if the
 * catalog is full, or -EMSGSIZE if the record would exceed a block. */
MUST_USE int catalog_update(struct catalog *c, const char *kind, const char *key, json_t *changes);
void catalog_delete(struct catalog *c, const char *kind, const char *key);

/* Calls `done` once, never from inside this call. err is 0 when all earlier changes are durable. It
 * is -ESHUTDOWN if the catalog was closed first. Their outcome is then unknown. */
void catalog_sync(struct catalog *c, void (*done)(void *user, int err), void *user);
/* Cancels the syncs with this `user` without calling their callbacks. */
void catalog_cancel(struct catalog *c, void *user);
/* Returns true if the last change of this record is durable. */
bool catalog_is_durable(const struct catalog *c, const char *kind, const char *key);

/* ---- for the catalog's owner ---- */

struct catalog_callbacks {
    /* `n_invalid` blocks hold no valid record. They are left alone. */
    void (*on_loaded)(void *user, uint32_t n_invalid);
    /* A read or write has failed. The owner must close the catalog. */
    void (*on_failed)(void *user, int err);
    void *user;
};

/* Starts to load the records from an attached export. */
struct catalog *catalog_open(struct reactor *r, struct export *x,
                             const struct catalog_callbacks *cb);
/* Stops writing, and fails the waiting syncs. */
void catalog_close(struct catalog *c);
/* Frees the catalog without callbacks. The export must have no request of it. Accepts NULL. */
void catalog_free(struct catalog *c);

/* These macros define the functions of a kind that needs nothing special. */
#define DEFINE_RECORD_DECODE(kind)                                \
    struct kind##_record kind##_record_decode(const json_t *json) \
    {                                                             \
        struct kind##_record record = {.exists = json != NULL};   \
        fields_decode(kind##_record_fields, json, &record);       \
        return record;                                            \
    }
#define DEFINE_RECORD_GET(kind, name)                                                \
    struct kind##_record kind##_record_get(const struct catalog *c, const char *key) \
    {                                                                                \
        return kind##_record_decode(catalog_get(c, name, key));                      \
    }
#define DEFINE_RECORD_NEXT(kind, name)                                          \
    bool kind##_record_next(const struct catalog *c, struct catalog_cursor *at, \
                            struct kind##_record *ret)                          \
    {                                                                           \
        *ret = kind##_record_decode(catalog_next(c, name, at));                 \
        return ret->exists;                                                     \
    }
#define DEFINE_RECORD_CHANGES(kind)                                         \
    json_t *kind##_record_changes(const struct catalog *c, const char *key, \
                                  const struct kind##_record *record)       \
    {                                                                       \
        struct kind##_record stored = kind##_record_get(c, key);            \
        return fields_diff(kind##_record_fields, &stored, record);          \
    }
#define DEFINE_RECORD_SAVE(kind, name)                                                             \
    int kind##_record_save(struct catalog *c, const char *key, const struct kind##_record *record) \
    {                                                                                              \
        struct kind##_record stored = kind##_record_get(c, key);                                   \
        return catalog_update(c, name, key, fields_diff(kind##_record_fields, &stored, record));   \
    }

#endif
