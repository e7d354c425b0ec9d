/* SPDX-License-Identifier: Apache-2.0 */
/* See settings_record.h. */
#include "manager/catalog/settings_record.h"

const struct field settings_record_fields[] = {
    {FIELD("version", settings_record, version)},
    {FIELD("level", settings_record, level)},
    {FIELD("heal-after", settings_record, text[SETTING_HEAL_AFTER])},
    {FIELD("rebalance", settings_record, text[SETTING_REBALANCE])},
    {FIELD("resync-floor", settings_record, text[SETTING_FLOOR])},
    {FIELD("resync-ceiling", settings_record, text[SETTING_CEILING])},
    {FIELD("require-tls", settings_record, text[SETTING_REQUIRE_TLS])},
    {FIELD("encrypt-data", settings_record, text[SETTING_ENCRYPT_DATA])},
    {FIELD("lease", settings_record, text[SETTING_LEASE])},
    {FIELD("keep-trash", settings_record, text[SETTING_KEEP_TRASH])},
    {FIELD("default-clients", settings_record, default_clients)},
    {FIELD("default-class", settings_record, default_class)},
    {FIELD("default-schedule", settings_record, default_schedule)},
    {FIELD("chosen_class", settings_record, chosen_class)},
    {FIELD("backups_paused", settings_record, backups_paused)},
    {FIELD("paused_by", settings_record, paused_by)},
    {FIELD("restore_unfinished", settings_record, restore_unfinished)},
    {0},
};

static DEFINE_RECORD_DECODE(settings) struct settings_record
    settings_record_get(const struct catalog *c)
{
    return settings_record_decode(catalog_get(c, SETTINGS_KIND, "cluster"));
}

int settings_record_save(struct catalog *c, const struct settings_record *record)
{
    struct settings_record stored = settings_record_get(c);
    return catalog_update(c, SETTINGS_KIND, "cluster",
                          fields_diff(settings_record_fields, &stored, record));
}
