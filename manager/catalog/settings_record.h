/* SPDX-License-Identifier: Apache-2.0 */
/* The record of the cluster's settings (manager/control/settings.c). There is only one, and its key
 * is "cluster". */
#ifndef QBD_MANAGER_CATALOG_SETTINGS_RECORD_H
#define QBD_MANAGER_CATALOG_SETTINGS_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define SETTINGS_KIND "settings"

enum setting_id {
    SETTING_HEAL_AFTER,
    SETTING_REBALANCE,
    SETTING_FLOOR,
    SETTING_CEILING,
    SETTING_REQUIRE_TLS,
    SETTING_ENCRYPT_DATA,
    SETTING_LEASE,
    SETTING_KEEP_TRASH,
    N_SETTINGS
};

struct settings_record {
    bool exists;
    uint64_t version; /* It rises with each change. */
    uint64_t level;   /* The format level, or 0 if no upgrade has set it. */
    /* The settings as the operator wrote them. One that was never changed is "". */
    const char *text[N_SETTINGS];
    const char *default_clients, *default_class;
    const char *default_schedule; /* The name of a template, or "". */
    const char *chosen_class;     /* The default class that the manager has chosen, or "". */
    bool backups_paused;          /* See backup_pause_is_on(). */
    const char *paused_by;   /* It identifies the restore that has begun the pause, or is "". */
    bool restore_unfinished; /* That restore has not brought back all of its volumes. */
};

extern const struct field settings_record_fields[];

/* catalog.h describes these functions. */
struct settings_record settings_record_get(const struct catalog *c);
MUST_USE int settings_record_save(struct catalog *c, const struct settings_record *record);

#endif
