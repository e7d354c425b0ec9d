/* SPDX-License-Identifier: Apache-2.0 */
/* The cluster's settings. The catalog stores them as the operator wrote them.
 *
 * If the catalog lacks a setting that daemons share, the value in the address book stays. A rebuilt
 * catalog therefore does not turn require-tls off. */
#include <inttypes.h>
#include <stdio.h>

#include "base/proto/client_list.h"
#include "base/proto/disk_class.h"
#include "base/api/resync_rate.h"
#include "base/util/parse.h"
#include "base/util/units.h"
#include "manager/catalog/template_record.h"
#include "manager/catalog/token_record.h"
#include "manager/control/control.h"

#define HEAL_AFTER_DEFAULT_NS (15 * 60 * NS_PER_S)
#define DAY_NS (86400 * NS_PER_S)
#define RATE_RULE "bytes per second with a unit, such as 50M, from 64K to 1T, or \"default\""

/* These settings are not numbers. */
#define DEFAULT_CLIENTS "default-clients"
#define DEFAULT_CLASS "default-class"

static const struct setting {
    const char *name;
    enum { DURATION, RATE, SWITCH } type;
    uint64_t min, max;
    const char *rule;
} settings[N_SETTINGS] = {
    [SETTING_HEAL_AFTER] = {"heal-after", DURATION, NS_PER_S, INT64_MAX,
                            "at least 1s, with a unit, such as 15m"},
    [SETTING_REBALANCE] = {"rebalance", SWITCH, 0, 1, "on or off"},
    [SETTING_FLOOR] = {"resync-floor", RATE, 0, UINT64_C(1) << 40, RATE_RULE},
    [SETTING_CEILING] = {"resync-ceiling", RATE, 0, UINT64_C(1) << 40, RATE_RULE},
    [SETTING_REQUIRE_TLS] = {"require-tls", SWITCH, 0, 1, "on or off"},
    [SETTING_ENCRYPT_DATA] = {"encrypt-data", SWITCH, 0, 1, "on or off"},
    [SETTING_LEASE] = {"lease", DURATION, 100 * NS_PER_MS, 600 * NS_PER_S, "from 100ms to 10m"},
    [SETTING_KEEP_TRASH] = {"keep-trash", DURATION, 0, 366 * DAY_NS, "from 0s to 366d"},
};

/* A lower rate stalls every resync, and usually lacks its unit. 0 stands for the default. */
static bool is_too_slow(const struct setting *s, uint64_t value)
{
    return s->type == RATE && value > 0 && value < RESYNC_RATE_MIN_BYTES_PER_S;
}

static bool parse(const struct setting *s, const char *text, uint64_t *ret)
{
    uint64_t value = strcmp(text, "on") == 0;
    bool valid;
    if (s->type == DURATION)
        valid = parse_duration(text, &value) == 0;
    else if (s->type == RATE)
        valid = strcmp(text, "default") == 0 || parse_size(text, &value) == 0;
    else
        valid = value || strcmp(text, "off") == 0;

    bool is_in_range = value >= s->min && value <= s->max && !is_too_slow(s, value);
    if (!valid || !is_in_range || strlen(text) >= NAME_MAX_BYTES)
        return false;

    *ret = value;
    return true;
}

static json_t *format(const struct setting *s, uint64_t value)
{
    if (s->type == SWITCH)
        return json_string(value ? "on" : "off");
    if (s->type == RATE)
        return value ? json_sprintf("%" PRIu64, value) : json_string("default");

    if (value % NS_PER_S)
        return json_sprintf("%" PRIu64 "ms", value / NS_PER_MS);
    if (value % DAY_NS == 0)
        return json_sprintf("%" PRIu64 "d", value / DAY_NS);
    value /= NS_PER_S;
    return value % 60 ? json_sprintf("%" PRIu64 "s", value)
                      : json_sprintf("%" PRIu64 "m", value / 60);
}

static struct settings_record record_of(const struct manager *m)
{
    return settings_record_get(m->term.catalog);
}

static uint64_t value_of(const struct manager *m, enum setting_id id)
{
    struct cluster_settings shared = book_settings(m->book);
    uint64_t values[N_SETTINGS] = {[SETTING_HEAL_AFTER] = HEAL_AFTER_DEFAULT_NS,
                                   [SETTING_REBALANCE] = 1,
                                   [SETTING_FLOOR] = shared.resync_floor_bytes_per_s,
                                   [SETTING_CEILING] = shared.resync_ceiling_bytes_per_s,
                                   [SETTING_REQUIRE_TLS] = book_requires_tls(m->book),
                                   [SETTING_ENCRYPT_DATA] = book_encrypts_data(m->book),
                                   [SETTING_LEASE] = shared.lease_ms * NS_PER_MS,
                                   [SETTING_KEEP_TRASH] = DAY_NS};

    /* If the catalog has no valid text, the default or the value from the address book stays. */
    parse(&settings[id], record_of(m).text[id], &values[id]);
    return is_too_slow(&settings[id], values[id]) ? 0 : values[id];
}

uint64_t settings_heal_after_ns(const struct manager *m)
{
    return value_of(m, SETTING_HEAL_AFTER);
}

uint32_t settings_keep_trash_s(const struct manager *m)
{
    return (uint32_t)(value_of(m, SETTING_KEEP_TRASH) / NS_PER_S);
}

bool settings_rebalance(const struct manager *m)
{
    return value_of(m, SETTING_REBALANCE);
}

const char *settings_default_clients(const struct manager *m)
{
    return record_of(m).default_clients;
}

const char *settings_default_schedule(const struct manager *m)
{
    return record_of(m).default_schedule;
}

int settings_check_clients(json_t *clients, bool require_tls, char list[LABEL_CLIENTS_BYTES],
                           struct why *why)
{
    if (client_list_add(list, clients, why) < 0)
        return -1;
    for (size_t i = 0; i < json_array_size(clients); i++)
        if (client_element_check(json_string_value(json_array_get(clients, i)), why) < 0)
            return -1;

    if (require_tls && client_list_count(list, ELEMENT_PLAIN) > 0)
        return why_set(why, "the setting require-tls forbids plain clients; give the client a "
                            "certificate with `qbd client add`");
    return 0;
}

/* Also removes repeated elements from the value. */
static int check_default_clients(const struct manager *m, json_t *value, struct why *why)
{
    char list[LABEL_CLIENTS_BYTES] = "";
    if (!json_is_string(value))
        return why_set(why, "the value of " DEFAULT_CLIENTS " must be a string");

    json_t *clients = client_list_split(json_string_value(value));
    int err = settings_check_clients(clients, value_of(m, SETTING_REQUIRE_TLS), list, why);
    if (!err)
        err = token_record_check_clients(m->term.catalog, clients, why);
    json_decref(clients);
    return err ? err : json_string_set(value, list);
}

static int check_default_class(const struct manager *m, const char *name, struct why *why)
{
    bool is_word = strcmp(name, DEFAULT_CLASS_AUTO) == 0 || strcmp(name, CLASS_ANY) == 0;
    if (is_word || classes_have(m, name))
        return 0;
    return why_set(why, "the value of " DEFAULT_CLASS " must be the class of a disk for data (see "
                        "`qbd disk list`), " CLASS_ANY " or " DEFAULT_CLASS_AUTO);
}

/* Also turns the word none into "". */
static int check_default_schedule(const struct manager *m, json_t *value, struct why *why)
{
    const char *name = json_string_value(value);
    if (!name)
        return why_set(why, "the value of " DEFAULT_SCHEDULE " must be a string");

    if (!*name || template_record_get(m->term.catalog, name).exists)
        return 0;
    if (strcmp(name, "none") == 0)
        return json_string_set(value, "");
    return why_set(why, "the value of " DEFAULT_SCHEDULE " must be none, or the name of a schedule "
                        "template; " SEE_TEMPLATES);
}

json_t *settings_describe(const struct manager *m)
{
    json_t *all = json_object();
    for (enum setting_id id = 0; id < N_SETTINGS; id++) {
        const char *text = record_of(m).text[id];
        bool is_in_effect = parse(&settings[id], text, &(uint64_t){0});
        json_object_set_new(all, settings[id].name,
                            is_in_effect ? json_string(text)
                                         : format(&settings[id], value_of(m, id)));
    }

    const char *default_class = record_of(m).default_class;
    json_put_text(all, DEFAULT_CLIENTS, settings_default_clients(m));
    json_put_text(all, DEFAULT_CLASS, *default_class ? default_class : DEFAULT_CLASS_AUTO);
    json_put_text(all, DEFAULT_SCHEDULE, settings_default_schedule(m));
    return all;
}

int settings_check(const struct manager *m, json_t *changes, struct why *why)
{
    /* The checks at the end need these values even if the request does not change them. */
    uint64_t values[N_SETTINGS] = {[SETTING_FLOOR] = value_of(m, SETTING_FLOOR),
                                   [SETTING_CEILING] = value_of(m, SETTING_CEILING),
                                   [SETTING_ENCRYPT_DATA] = 1};
    const char *key;
    json_t *value;
    json_object_foreach(changes, key, value) {
        if (strcmp(key, DEFAULT_CLIENTS) == 0) {
            if (check_default_clients(m, value, why) < 0)
                return -EINVAL;
            continue;
        }

        if (strcmp(key, DEFAULT_CLASS) == 0) {
            if (check_default_class(m, json_text(changes, key), why) < 0)
                return -EINVAL;
            continue;
        }

        if (strcmp(key, DEFAULT_SCHEDULE) == 0) {
            if (check_default_schedule(m, value, why) < 0)
                return -EINVAL;
            continue;
        }

        enum setting_id id = 0;
        while (id < N_SETTINGS && strcmp(settings[id].name, key) != 0)
            id++;
        if (id == N_SETTINGS)
            why_set(why, "there is no setting '%.64s'; see `qbd cluster get`", key);
        else if (!parse(&settings[id], json_text(changes, key), &values[id]))
            why_set(why, "the value of %s must be %s", key, settings[id].rule);
        else
            continue;
        return -EINVAL;
    }

    /* The default floor yields to a lower ceiling. */
    uint64_t ceiling =
        values[SETTING_CEILING] ? values[SETTING_CEILING] : RESYNC_CEILING_DEFAULT_BYTES_PER_S;
    bool changes_rate = json_object_get(changes, settings[SETTING_FLOOR].name) ||
                        json_object_get(changes, settings[SETTING_CEILING].name);

    if (changes_rate && values[SETTING_FLOOR] > ceiling)
        why_set(why, "resync-floor (%s) must not be above resync-ceiling (%s)",
                units_exact_size(values[SETTING_FLOOR]).s, units_exact_size(ceiling).s);
    else if (values[SETTING_REQUIRE_TLS] && !m->tls)
        why_set(why, "require-tls would refuse all clients: this cluster has no TLS");
    else
        return 0;
    return -EINVAL;
}

bool settings_contradict_book(const struct manager *m, const char *name, const char *text)
{
    static const enum setting_id shared[] = {SETTING_FLOOR, SETTING_CEILING, SETTING_REQUIRE_TLS,
                                             SETTING_ENCRYPT_DATA, SETTING_LEASE};
    for (size_t i = 0; i < ARRAY_LEN(shared); i++) {
        uint64_t value;
        if (strcmp(settings[shared[i]].name, name) == 0)
            return !parse(&settings[shared[i]], text, &value) || value != value_of(m, shared[i]);
    }
    return false;
}

static int save(struct manager *m, struct settings_record *record)
{
    record->version = max_u64(book_settings(m->book).version, record->version) + 1;
    return settings_record_save(m->term.catalog, record);
}

int settings_update(struct manager *m, json_t *changes)
{
    struct settings_record record = record_of(m);
    for (enum setting_id id = 0; id < N_SETTINGS; id++)
        record.text[id] = json_text_or(changes, settings[id].name, record.text[id]);
    record.default_clients = json_text_or(changes, DEFAULT_CLIENTS, record.default_clients);
    record.default_class = json_text_or(changes, DEFAULT_CLASS, record.default_class);
    record.default_schedule = json_text_or(changes, DEFAULT_SCHEDULE, record.default_schedule);
    return save(m, &record);
}

int settings_set_level(struct manager *m, unsigned level)
{
    struct settings_record record = record_of(m);
    record.level = level;
    return save(m, &record);
}

static enum tls_scope tls_scope_of(const struct manager *m)
{
    if (value_of(m, SETTING_REQUIRE_TLS))
        return TLS_SCOPE_ALL;
    return value_of(m, SETTING_ENCRYPT_DATA) ? TLS_SCOPE_HOSTS : TLS_SCOPE_CONTROL;
}

void settings_publish(struct manager *m)
{
    /* Daemons must not act on a setting that a crash could still undo. */
    struct settings_record record = record_of(m);
    if (record.exists && !catalog_is_durable(m->term.catalog, SETTINGS_KIND, "cluster"))
        return;

    struct cluster_settings old = book_settings(m->book);
    struct cluster_settings s = {
        .generation = m->term.generation,
        .version = max_u64(old.version, record.version),
        .resync_floor_bytes_per_s = value_of(m, SETTING_FLOOR),
        .resync_ceiling_bytes_per_s = value_of(m, SETTING_CEILING),
        .lease_ms = (uint32_t)(value_of(m, SETTING_LEASE) / NS_PER_MS),
        .level = (uint16_t)max_u64(old.level, record.level),
        .require_tls = tls_scope_of(m),
    };

    if (memcmp(&s, &old, sizeof s) == 0)
        return;

    /* The address books take only a higher version. */
    s.version = max_u64(s.version, old.version + 1);
    book_merge_settings(m->book, &s);
}
