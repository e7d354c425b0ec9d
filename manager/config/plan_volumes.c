/* SPDX-License-Identifier: Apache-2.0 */
/* Plans the volumes and their properties. The routes decide in the end, but a mistake that they
 * would find must already refuse the whole document. */
#include <stdio.h>

#include "base/proto/client_list.h"
#include "base/proto/disk_class.h"
#include "base/proto/draft.h"
#include "base/proto/erasure.h"
#include "base/proto/writer_lock.h"
#include "base/util/units.h"
#include "manager/config/plan_internal.h"

/* The name of a draft has this many characters before the beginning of its final name. */
#define DRAFT_HEAD_BYTES (sizeof DRAFT_PREFIX + DRAFT_HASH_DIGITS)

/* ---- the form of an entry ---- */

static json_type type_of(const struct property *property)
{
    static const json_type types[] = {[PROPERTY_SWITCH] = JSON_TRUE,
                                      [PROPERTY_NUMBER] = JSON_INTEGER,
                                      [PROPERTY_SIZE] = JSON_INTEGER,
                                      [PROPERTY_TEXT] = JSON_STRING,
                                      [PROPERTY_CLIENTS] = JSON_ARRAY};
    return types[property->type];
}

static int check_member(struct planning *p, const struct place *at, const json_t *value)
{
    static const struct config_member others[] = {
        {"size_bytes", JSON_INTEGER}, {"schedules", JSON_OBJECT}, {"create", JSON_TRUE}};

    for_each_property(property)
        if (config_has_property(property) && strcmp(property->member, at->key) == 0)
            return planning_check_type(p, at, value, type_of(property));
    for (size_t i = 0; i < ARRAY_LEN(others); i++)
        if (strcmp(others[i].name, at->key) == 0)
            return planning_check_type(p, at, value, others[i].type);

    json_t *known = json_array();
    for (size_t i = 0; i < ARRAY_LEN(others); i++)
        json_array_append_new(known, json_string(others[i].name));
    for_each_property(property)
        if (config_has_property(property))
            json_array_append_new(known, json_string(property->member));
    return planning_refuse_member(p, at, known);
}

static int check_form(struct planning *p, const struct place *at, json_t *entry)
{
    const char *key;
    json_t *value;
    size_t i;
    if (planning_check_entry(p, at, entry) < 0)
        return -1;
    json_object_foreach(entry, key, value)
        if (check_member(p, PLACE(at, key), value) < 0)
            return -1;

    json_array_foreach(json_object_get(entry, "clients"), i, value)
        if (planning_check_type(p, PLACE(at, "clients"), value, JSON_STRING) < 0)
            return -1;

    if (json_object_get(entry, "erasure") && json_object_get(entry, "replicas"))
        return planning_refuse(p, at, "a volume has either replicas or erasure; give only one");
    if (json_text_is(entry, "class", "") && json_object_get(entry, "class"))
        return planning_refuse(p, PLACE(at, "class"), "name a class, or write " CLASS_ANY);
    return 0;
}

/* Returns the size and the properties of an entry, in the form that the cluster would report. */
static json_t *normalize(json_t *entry, const json_t *present)
{
    json_t *wanted = json_copy(entry), *clients = json_object_get(entry, "clients");
    json_object_del(wanted, "schedules");
    json_object_del(wanted, "create");
    if (clients)
        json_object_set_new(wanted, "clients", config_sort_texts(clients));

    /* A coded volume consists of whole stripes. */
    uint64_t size_bytes = json_count(entry, "size_bytes");
    bool is_coded = json_object_get(entry, "erasure") || json_object_get(present, "erasure");
    if (is_coded && size_bytes % ((uint64_t)STRIPE_BLOCKS * BLOCK_SIZE) == BLOCK_SIZE)
        json_put_count(wanted, "size_bytes", size_bytes + BLOCK_SIZE);
    return wanted;
}

/* ---- the values that differ ---- */

static int check_values(struct planning *p, const struct place *at, json_t *changed)
{
    uint64_t size_bytes = json_count(changed, "size_bytes");
    uint64_t most_bytes = plan_size_max_blocks(&(struct label){0}) * BLOCK_SIZE;
    bool is_valid_size = size_bytes > 0 && size_bytes % BLOCK_SIZE == 0 && size_bytes <= most_bytes;
    if (json_object_get(changed, "size_bytes") && !is_valid_size)
        return planning_refuse(p, PLACE(at, "size_bytes"),
                               "the size must be a multiple of 4096, from 4K to %s",
                               units_exact_size(most_bytes).s);

    for_each_property(property) {
        const json_t *value = json_object_get(changed, property->member);
        if (value && !property_accepts(property, value))
            return planning_refuse(p, PLACE(at, property->member), "the %s must be %s",
                                   property->noun, property_value_rule(property));
    }

    char list[LABEL_CLIENTS_BYTES] = "";
    struct why why;
    json_t *clients = json_object_get(changed, "clients");
    if (clients && settings_check_clients(clients, p->requires_tls, list, &why) < 0)
        return planning_refuse(p, PLACE(at, "clients"), "%s", why.text);
    if (client_list_count(list, ELEMENT_CSI) > 0)
        return planning_refuse(p, PLACE(at, "clients"),
                               "only the CSI driver adds elements that begin with " CLIENT_CSI);

    if (json_flag(changed, "multi_writer") &&
        book_settings(p->manager->book).level < WRITER_LOCK_LEVEL)
        return planning_refuse(p, PLACE(at, "multi_writer"),
                               "this property needs format level %u; " DO_UPGRADE " first",
                               WRITER_LOCK_LEVEL);
    return 0;
}

/* A lack of space can pass, and must not hide a lack of hosts. */
static bool has_hosts(struct manager *m, unsigned n_copies, const char *disk_class)
{
    struct moves_state s;
    moves_collect_state(m, &s);
    for (uint32_t i = 0; i < s.input.n_disks; i++)
        for (uint32_t k = 0; k < s.disks[i].n_shards; k++)
            s.disks[i].shard[k].used_bytes = 0;

    struct plan_group g = {.n_wanted = (uint8_t)n_copies, .class_id = plan_class_id(disk_class)};
    uint32_t disks[MEMBERS_MAX];
    int err = plan_place(&s.input, &g, disks);
    moves_free_state(&s);
    return err != -ENODEV;
}

/* The settings change before the volumes, so the default class of the file counts. */
static struct class_name class_of_new_volume(const struct planning *p)
{
    const char *wanted = json_text(json_object_get(p->state, "settings"), "default-class");
    const char *present = settings_record_get(p->manager->term.catalog).default_class;
    struct class_name name = {""};

    if (strcmp(wanted, DEFAULT_CLASS_AUTO) != 0)
        TEXT_SET(name.s, wanted);
    else if (!*present || strcmp(present, wanted) == 0)
        name = classes_default(p->manager);
    return name;
}

/* `present` is NULL for a new volume. */
static int check_hosts(struct planning *p, const struct place *at, json_t *present, json_t *changed)
{
    uint64_t n_present = json_count(present, "replicas"), n_asked = json_count(changed, "replicas");
    bool adds_member = n_asked > n_present || n_asked == 2 || json_object_get(changed, "erasure");
    if (!adds_member && !json_object_get(changed, "class"))
        return 0;

    /* Without a number, a new volume gets as many copies as its class can have. */
    bool is_coded = json_object_get(changed, "erasure") || json_object_get(present, "erasure");
    uint64_t n_copies = is_coded ? ERASURE_MEMBERS : n_asked ? n_asked : max_u64(n_present, 1);
    struct class_name usual = present ? (struct class_name){""} : class_of_new_volume(p);
    const char *name =
        class_of_volume(json_text_or(changed, "class", json_text_or(present, "class", usual.s)));

    char layout[DISK_CLASS_BYTES + 8];
    snprintf(layout, sizeof layout, "%u %s", (unsigned)n_copies, name);
    if (json_object_get(p->placements, layout))
        return 0;

    if (*name && !classes_have(p->manager, name))
        return planning_refuse(p, PLACE(at, "class"), "no disk has the class %s; " SEE_DISKS, name);
    if (!has_hosts(p->manager, (unsigned)n_copies, name))
        return planning_refuse(p, at,
                               "it needs a usable disk%s%s on each of %u hosts%s; " SEE_DISKS,
                               *name ? " of the class " : "", name, (unsigned)n_copies,
                               n_copies == 2 ? ", and a third host for its witness" : "");
    json_put_flag(p->placements, layout, true);
    return 0;
}

/* ---- new and existing volumes ---- */

static void find_drafts_and_trash(struct planning *p)
{
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(p->manager, &i));) {
        if (!managed_is_wanted(v))
            continue;
        if (label_is_in_trash(managed_label(v)))
            json_put_flag(p->trash, managed_label(v)->trash.name, true);
        else if (draft_has_name(managed_name(v)))
            json_put_text(p->drafts, managed_name(v) + DRAFT_HEAD_BYTES, managed_name(v));
    }
}

/* An empty volume must not take the name of one that has data. */
static int check_name_is_free(struct planning *p, const struct place *at)
{
    char beginning[NAME_MAX_BYTES - DRAFT_HEAD_BYTES];
    TEXT_SET(beginning, at->key);
    const struct managed_volume *user = managed_name_user(p->manager, at->key);

    if (draft_reserves_name(at->key))
        return planning_refuse(p, at, "names that begin with " DRAFT_PREFIX " are reserved");
    if (json_object_get(p->drafts, beginning))
        return planning_refuse(p, at,
                               "a restore or an import of this volume is unfinished; finish it, or "
                               "delete the volume %s",
                               json_text(p->drafts, beginning));
    if (user && user->record.state != RECORD_CREATING)
        return planning_refuse(p, at,
                               "an orphan, a deleted claim or a rename has this name; " SEE_STATUS);
    return 0;
}

static int plan_creation(struct planning *p, const struct place *at, json_t *wanted)
{
    if (!json_object_get(wanted, "size_bytes"))
        return planning_refuse(p, at, "the cluster lacks this volume, so it needs size_bytes");
    if (check_name_is_free(p, at) < 0 || check_hosts(p, at, NULL, wanted) < 0)
        return -1;

    if (json_object_get(p->trash, at->key))
        planning_note(p,
                      "the new volume %s is empty, and a deleted one with this name is in the "
                      "trash",
                      at->key);
    planning_add_change(p, "volume", at->key, NULL, NULL, wanted);

    json_t *entry = json_copy(wanted);
    json_object_set_new(entry, "schedules", json_object());
    json_object_set_new(json_object_get(p->state, "volumes"), at->key, entry);
    return 0;
}

static uint32_t action_of(const char *member)
{
    if (strcmp(member, "size_bytes") == 0)
        return ACTION_GROW;
    if (strcmp(member, "read_only") == 0)
        return ACTION_SET_READ_ONLY;
    return strcmp(member, "sector_size_bytes") == 0 ? ACTION_SET_SECTOR_SIZE : ACTION_SET;
}

static int check_change(struct planning *p, const struct place *at, json_t *present,
                        json_t *changed)
{
    const struct managed_volume *v = config_find_volume(p->manager, at->key);
    if (!v || !managed_has_label(v))
        return planning_refuse(p, at,
                               "no disk reports this volume; " SEE_STATUS
                               ", or take its size and its properties out of the file");

    bool is_coded = label_is_coded(managed_label(v));
    if (json_object_get(changed, is_coded ? "replicas" : "erasure"))
        return planning_refuse(p, PLACE(at, is_coded ? "replicas" : "erasure"),
                               "a volume cannot change between replicas and erasure coding");

    json_int_t size_bytes = json_number_or(present, "size_bytes", 0);
    if (json_number_or(changed, "size_bytes", size_bytes) < size_bytes)
        return planning_refuse(
            p, PLACE(at, "size_bytes"),
            "the volume has %lld bytes, and a file never shrinks a volume; write "
            "that size, or leave the size out",
            size_bytes);

    if (json_object_get(changed, "clients") && config_has_driver_clients(v))
        return planning_refuse(p, PLACE(at, "clients"),
                               "the CSI driver maintains this list; write an empty one");

    const char *member;
    json_t *value;
    struct why why;
    json_object_foreach(changed, member, value)
        if (permission_check(v, 0, action_of(member), &why) < 0)
            return planning_refuse(p, PLACE(at, member), "the volume cannot change now: %s",
                                   why.text);
    return check_hosts(p, at, present, changed);
}

static int plan_volume(struct planning *p, const struct place *at, json_t *entry)
{
    if (check_form(p, at, entry) < 0)
        return -1;

    json_t *present = json_object_get(json_object_get(p->state, "volumes"), at->key);
    json_auto_t *wanted = normalize(entry, present);
    json_auto_t *changed = config_plan_difference(present, wanted);
    if (present && json_object_size(changed) == 0)
        return 0;
    if (check_values(p, at, changed) < 0)
        return -1;

    if (!present && json_is_false(json_object_get(entry, "create"))) {
        planning_note(p, "the cluster lacks the volume %s, which the file does not create",
                      at->key);
        return 0;
    }
    if (!present)
        return plan_creation(p, at, wanted);

    if (check_change(p, at, present, changed) < 0)
        return -1;
    planning_change_members(p, "volume", at->key, present, changed);
    return 0;
}

int plan_volumes(struct planning *p, json_t *volumes)
{
    const char *name;
    json_t *entry;
    find_drafts_and_trash(p);
    json_object_foreach(volumes, name, entry)
        if (plan_volume(p, PLACE(PLACE(NULL, "volumes"), name), entry) < 0)
            return -1;
    return 0;
}
