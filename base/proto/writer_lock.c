/* SPDX-License-Identifier: Apache-2.0 */
/* See writer_lock.h. The rules L1 to L9 are in docs/internals/writer-lock.md. */
#include "base/proto/writer_lock.h"

#include "base/util/crc32c.h"
#include "base/util/text.h"

#define LOCK_OFFSET (CLIENT_LIST_MAX + 1)

/* ---- writers ---- */

struct writer writer_of_element(const char *element)
{
    struct writer w = {.id = crc32c(element, strlen(element))};
    w.id += w.id == 0;

    /* People know a client without credentials by its address alone. */
    const char *name = element;
    size_t len = strlen(element);
    if (client_element_kind(element) == ELEMENT_PLAIN) {
        name += strlen(CLIENT_PLAIN);
        len = strcspn(name, "/");
    }

    /* A certificate may have any name, but a label has only ASCII. */
    for (size_t i = 0; i < len && i < sizeof w.name - 1; i++)
        w.name[i] = (char)(name[i] >= ' ' && name[i] <= '~' ? name[i] : '?');
    return w;
}

bool writer_equal(const struct writer *a, const struct writer *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

uint32_t writer_place_of(const char *address)
{
    return (uint32_t)max_u64(crc32c(address, strlen(address)) >> 1, 1);
}

struct writer_name writer_whole_name(const struct label *label, const struct writer *writer)
{
    struct writer_name name;
    TEXT_SET(name.s, writer->name);
    if (!writer_name_may_be_cut(writer))
        return name;

    json_auto_t *elements = client_list_split(label_clients(label));
    for (size_t i = 0; i < json_array_size(elements); i++) {
        const char *element = json_string_value(json_array_get(elements, i));
        bool has_credential = element && client_element_kind(element) != ELEMENT_PLAIN;
        if (has_credential && writer_of_element(element).id == writer->id)
            TEXT_SET(name.s, element);
    }
    return name;
}

bool writer_is_listed(const struct writer *writer, const char *list)
{
    struct in6_addr address;
    if (client_ip_parse(writer->name, &address))
        return client_list_has_address(list, &address);

    json_auto_t *elements = client_list_split(list);
    bool is_listed = client_list_has(list, CLIENT_ALL);
    for (size_t i = 0; i < json_array_size(elements); i++) {
        const char *element = json_string_value(json_array_get(elements, i));
        is_listed |= element && writer_of_element(element).id == writer->id;
    }
    return is_listed;
}

/* ---- the place in the label ---- */

bool label_has_room_for_lock(const struct label *label)
{
    return label->clients[CLIENT_LIST_MAX] == '\0';
}

struct writer_lock label_writer_lock(const struct label *label)
{
    struct writer_lock lock = {0};
    if (label_has_room_for_lock(label))
        memcpy(&lock, label->clients + LOCK_OFFSET, sizeof lock);
    return lock;
}

static void store_lock(struct label *label, const struct writer_lock *lock)
{
    assert(label_has_room_for_lock(label));
    memcpy(label->clients + LOCK_OFFSET, lock, sizeof *lock);
    label->level = (uint8_t)max_u64(label->level, WRITER_LOCK_LEVEL);
}

bool label_clients_are_valid(const struct label *label)
{
    if (label->level < WRITER_LOCK_LEVEL || !label_has_room_for_lock(label))
        return TEXT_IS_ASCII(label->clients);

    struct writer_lock lock = label_writer_lock(label);
    return text_is_ascii(label->clients, LOCK_OFFSET) && TEXT_IS_ASCII(lock.writer.name);
}

/* ---- questions ---- */

bool writer_lock_bars(const struct writer_lock *lock, const struct writer *writer)
{
    for (unsigned i = 0; i < WRITERS_BARRED_MAX; i++)
        if (lock->barred[i] == writer->id)
            return true;
    return false;
}

unsigned label_count_bars(const struct label *label)
{
    struct writer_lock lock = label_writer_lock(label);
    unsigned n = 0;
    while (n < WRITERS_BARRED_MAX && lock.barred[n] != 0)
        n++;
    return n;
}

/* Returns true unless the present or last lock is known to be that of another place. */
static bool matches_place(const struct label *label, uint32_t place)
{
    uint32_t recorded = label_machines(label)->lock_place;
    return recorded == 0 || recorded == place;
}

bool writer_lock_is_held_by(const struct label *label, const struct writer_claim *claim)
{
    struct writer_lock lock = label_writer_lock(label);
    return writer_lock_is_held(&lock) && writer_equal(&lock.writer, &claim->writer) &&
           matches_place(label, claim->place);
}

/* L3: the client may have cached blocks that another machine has changed since. */
static bool has_missed_writer(const struct label *label, const struct writer_claim *claim)
{
    struct writer_lock lock = label_writer_lock(label);
    bool was_last = lock.writer.id == claim->writer.id && matches_place(label, claim->place);
    uint32_t n_locks_since = lock.serial - claim->serial;
    uint32_t n_own_locks = was_last ? lock.serial - lock.first_serial + 1 : 0;
    return n_locks_since > n_own_locks;
}

enum writer_verdict writer_lock_judge(const struct label *label, const struct writer_claim *claim)
{
    struct writer_lock lock = label_writer_lock(label);
    assert(claim->writer.id != 0);

    if (writer_lock_bars(&lock, &claim->writer))
        return WRITER_REFUSED;
    if (!writer_lock_applies(label))
        return WRITER_MAY_WRITE;
    if (has_missed_writer(label, claim))
        return WRITER_REFUSED;

    if (!writer_lock_is_held(&lock))
        return label->attached_to[0] ? WRITER_REFUSED : WRITER_NEEDS_LOCK;
    return writer_lock_is_held_by(label, claim) ? WRITER_MAY_WRITE : WRITER_REFUSED;
}

/* L3: the client's next connection would get a new serial. A bar would break the lock of a machine
 * that has since taken it on another connection. */
bool writer_lock_needs_bar(const struct label *label, const struct writer_claim *claim)
{
    struct writer_lock lock = label_writer_lock(label);
    return claim->reconnects && writer_lock_judge(label, claim) == WRITER_REFUSED &&
           !writer_lock_bars(&lock, &claim->writer) && !writer_equal(&lock.writer, &claim->writer);
}

bool writer_lock_may_exclude(const struct label *from, const struct label *to)
{
    struct writer_lock a = label_writer_lock(from), b = label_writer_lock(to);
    bool has_ended = writer_lock_is_held(&a) && !writer_lock_is_held(&b);
    bool has_passed = writer_lock_is_held(&a) && a.serial != b.serial && writer_lock_applies(to);
    return has_ended || has_passed || a.barred[0] != b.barred[0];
}

/* ---- changes ---- */

void writer_lock_record_place(struct label *label, uint32_t place)
{
    if (place != label_machines(label)->lock_place)
        label_edit_machines(label)->lock_place = place & INT32_MAX;
}

void writer_lock_take(struct label *label, const struct writer *writer, uint32_t place)
{
    struct writer_lock lock = label_writer_lock(label);
    assert(writer->id != 0 && writer->name[0]);

    lock.serial++;
    if (lock.writer.id != writer->id || !matches_place(label, place))
        lock.first_serial = lock.serial;
    lock.writer = *writer;
    store_lock(label, &lock);
    writer_lock_record_place(label, place);
}

void writer_lock_release(struct label *label)
{
    struct writer_lock lock = label_writer_lock(label);
    if (!writer_lock_is_held(&lock))
        return;

    lock.writer = (struct writer){.id = lock.writer.id};
    store_lock(label, &lock);
}

void writer_lock_outdate_claims(struct label *label)
{
    struct writer_lock lock = label_writer_lock(label);
    lock.serial++;
    lock.writer = (struct writer){0};
    store_lock(label, &lock);
}

void writer_lock_break(struct label *label)
{
    struct writer_lock lock = label_writer_lock(label);
    if (writer_lock_is_held(&lock))
        writer_lock_outdate_claims(label);
}

void writer_lock_bar(struct label *label, const struct writer *writer)
{
    if (label_writer_lock(label).writer.id == writer->id)
        writer_lock_break(label);

    struct writer_lock lock = label_writer_lock(label);
    if (writer_lock_bars(&lock, writer))
        return;

    memmove(lock.barred + 1, lock.barred, sizeof lock.barred - sizeof lock.barred[0]);
    lock.barred[0] = writer->id;
    store_lock(label, &lock);
}

bool writer_lock_unbar(struct label *label, const struct writer *writer)
{
    struct writer_lock lock = label_writer_lock(label);
    if (!writer_lock_bars(&lock, writer))
        return false;

    unsigned n = 0;
    for (unsigned i = 0; i < WRITERS_BARRED_MAX; i++)
        if (lock.barred[i] != writer->id)
            lock.barred[n++] = lock.barred[i];
    memset(lock.barred + n, 0, (WRITERS_BARRED_MAX - n) * sizeof lock.barred[0]);

    store_lock(label, &lock);
    return true;
}

void writer_lock_follow_flag(struct label *label)
{
    if (!(label->flags & LABEL_MULTI_WRITER))
        return;

    /* L9: the front ends of a lower level would take a remembered writer for a lock. */
    if (label->level < MACHINES_LEVEL)
        writer_lock_release(label);
    label->level = (uint8_t)max_u64(label->level, WRITER_LOCK_LEVEL);
}
