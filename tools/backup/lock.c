/* SPDX-License-Identifier: Apache-2.0 */
/* See lock.h. A command writes its own lock file, and then lists the others. Of two commands that
 * conflict, at least one therefore sees the other. */
#include "tools/backup/lock.h"

#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/io/error.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/task.h"

#define RENEW_MS 30000
#define WAIT_MS 1000u
#define RELEASE_MS 10000u /* How long an interrupted command tries to remove its lock. */
/* How often to wait for a listing that shows the command's own lock. */
#define UNLISTED_WAITS 10u
#define GC_WAITS 3600u
#define FILES_MAX 1000000u /* Of locks, and of salts. */

static const struct blob empty;

/* This clock includes the time in which the host was suspended. */
static int64_t uptime_s(void)
{
    struct timespec t;
    clock_gettime(CLOCK_BOOTTIME, &t);
    return t.tv_sec;
}

/* Identifies the set of processes in which this process's pid is meaningful. It is random if that
 * cannot be found out. */
static struct hex_text pid_space(void)
{
    struct {
        char boot_id[40];
        uint64_t namespace;
        struct uuid random;
    } facts = {0};
    struct stat st;
    if (file_read_text(facts.boot_id, sizeof facts.boot_id, BOOT_ID_PATH) &&
        stat("/proc/self/ns/pid", &st) == 0)
        facts.namespace = st.st_ino;
    else
        command_random_uuid(&facts.random);

    struct digest d = digest_sha256(&facts, sizeof facts);
    return hex_text(&d, sizeof(struct tag));
}

/* ---- the salt ---- */

static struct repo_key salt_key(const struct lock *l, const char *name)
{
    return repo_key(&(struct lineage){.tag = l->lineage}, "salts/", name);
}

/* Changes the salt by writing a file that is named after the lock of a stalled garbage collection.
 * A garbage collection writes its lock before each batch, so each stall gives one file. */
static int add_salt(const struct lock *l, const char *gc_key, int64_t written_s, struct why *why)
{
    struct target *t = l->target;
    char text[TARGET_KEY_BYTES + 32];
    snprintf(text, sizeof text, "%s %" PRId64, gc_key, written_s);
    struct digest name = digest_sha256(text, strlen(text));
    int err = t->ops->put(t, salt_key(l, HEX(name).s).s, &empty, PUT_REPLACE, why);
    return err ? err : t->ops->sync(t, "salts", why);
}

void lock_change_salt(const struct lock *l)
{
    struct why ignored;
    task_ignore_signal(true);
    add_salt(l, l->key, 0, &ignored);
    task_ignore_signal(false);
}

static void note_salt(void *user, const struct target_entry *e)
{
    uint32_t *sum = user, words[sizeof(struct digest) / sizeof *sum];
    if (hex_parse(e->name, words, sizeof words))
        *sum += words[0];
}

static int read_salt(const struct lock *l, uint32_t *salt, struct why *why)
{
    *salt = 0;
    if (l->mode != LOCK_WRITER)
        return 0;
    return l->target->ops->list(l->target, salt_key(l, "").s, FILES_MAX, note_salt, salt, why);
}

/* ---- the locks of all commands ---- */

struct holder {
    char key[96], mode[6], token[17], space[17];
    pid_t pid;
    int64_t written_s;
};

struct holders {
    const struct lock *own;
    struct holder *holder; /* The other locks of the lineage. */
    size_t n;
    bool has_own;
    int64_t now_s; /* The time of the command's own lock if it has one, and else the host's time. */
    struct hex_text space;
};

/* Parses one entry of the listing of locks/, and adds it if it is a lock of this lineage. */
static void note_holder(void *user, const struct target_entry *e)
{
    struct holders *all = user;
    struct holder h = {.written_s = e->modified_s};
    char lineage[17], pid[10], extra;
    if (sscanf(e->name, "%5[a-z].%16[0-9a-f].%16[0-9a-f].%16[0-9a-f].%9[0-9]%c", h.mode, lineage,
               h.token, h.space, pid, &extra) != 5 ||
        strcmp(lineage, HEX(all->own->lineage).s) != 0)
        return;

    h.pid = (pid_t)strtol(pid, NULL, 10);
    snprintf(h.key, sizeof h.key, "locks/%.80s", e->name);

    if (strcmp(h.key, all->own->key) == 0) {
        all->has_own = true;
        all->now_s = e->modified_s;
    } else {
        all->holder = must_realloc(all->holder, (all->n + 1) * sizeof h);
        all->holder[all->n++] = h;
    }
}

/* Returns true if the command that has written the lock may still run. */
static bool is_running(const struct holders *all, const struct holder *h)
{
    /* A corrected clock can leave a date in the future. A running command would have renewed its
     * lock since then. */
    bool has_expired = h->written_s < all->now_s - LOCK_EXPIRY_S;
    bool is_in_future = all->has_own && h->written_s > all->now_s + LOCK_EXPIRY_S;
    if (has_expired || is_in_future)
        return false;

    /* A pid can be checked only on the same host and in the same namespace. */
    return strcmp(h->space, all->space.s) != 0 || kill(h->pid, 0) == 0 || errno != ESRCH;
}

/* Returns -EBUSY if a running command holds a conflicting lock, and -EAGAIN if the listing is out
 * of date. It also removes expired locks, but a failure to remove one does not matter. */
static int find_conflict(struct lock *l, struct why *why)
{
    struct target *t = l->target;
    struct holders all = {.own = l, .now_s = time(NULL), .space = pid_space()};
    struct why ignored;
    int err = t->ops->list(t, "locks/", FILES_MAX, note_holder, &all, why) < 0 ? -EIO : 0;
    if (!err && l->is_written && !all.has_own) {
        why_set(why, "%s does not list the lock that was just written; check its server", t->name);
        err = -EAGAIN;
    }

    l->now_s = all.now_s;

    /* Without its own lock, the command does not know the target's time, and so removes no lock. */
    bool removes = all.has_own;
    for (size_t i = 0; !err && i < all.n; i++) {
        const struct holder *h = &all.holder[i];
        bool is_gc = strcmp(h->mode, "sweep") == 0;
        if (!is_running(&all, h)) {
            /* A stalled garbage collection may still remove objects, so the salt must change before
             * its lock is ignored. */
            if (!is_gc || add_salt(l, h->key, h->written_s, why) == 0)
                removes = removes && t->ops->remove(t, h->key, &ignored) == 0;
            else if (l->mode == LOCK_WRITER)
                err = -EIO;
        } else if (l->mode == LOCK_GC || is_gc) {
            why_set(why,
                    "another command uses the volume's backups in %s (%s; a lock expires %d "
                    "minutes after its command has crashed)",
                    t->name, h->key, LOCK_EXPIRY_S / 60);
            err = -EBUSY;
        }
    }

    free(all.holder);
    return err;
}

/* ---- this command's lock ---- */

static int write_lock(const struct lock *l, struct why *why)
{
    return l->target->ops->put(l->target, l->key, &empty, PUT_REPLACE, why);
}

/* Writes the lock's file, and waits until no other lock conflicts with it. */
static int acquire(struct lock *l, struct why *why)
{
    for (uint64_t n = 0, began_ms = clock_now_ms();; n++) {
        l->confirmed_s = uptime_s();

        /* The file is written before the listing, so that of two commands at least one sees the
         * other. */
        l->is_written = write_lock(l, why) == 0;
        if (!l->is_written && l->mode == LOCK_WRITER)
            return -EIO;

        int err = l->mode == LOCK_READER ? 0 : find_conflict(l, why);
        bool waits_for_listing = err == -EAGAIN && n < UNLISTED_WAITS;
        bool waits_for_gc = err == -EBUSY && l->mode == LOCK_WRITER && n < GC_WAITS;
        if (!waits_for_listing && !waits_for_gc)
            return err;

        if (task_retry_after(WAIT_MS, began_ms, why->text, why) < 0)
            return -EINTR;
    }
}

int lock_confirm(struct lock *l, struct why *why)
{
    uint32_t salt = 0;
    int err = acquire(l, why);
    if (!err)
        err = read_salt(l, &salt, why);

    /* With a new salt, a late removal could hit the names that this backup has used. */
    if (err || salt == l->salt)
        return err;
    why_set(why, "a prune of %s has stalled during this backup, and may still remove its data",
            l->target->name);
    return -ESTALE;
}

int lock_check_fresh(const struct lock *l, struct why *why)
{
    if (uptime_s() - l->confirmed_s <= LOCK_EXPIRY_S / 2)
        return 0;
    why_set(why, "the lock on %s may expire, because this command was stalled", l->target->name);
    return -ETIMEDOUT;
}

static void *renew(void *user)
{
    const struct lock *l = user;
    struct pollfd stop = {.fd = l->stop_fd, .events = POLLIN};
    struct why ignored;
    while (poll(&stop, 1, RENEW_MS) <= 0)
        write_lock(l, &ignored);
    return NULL;
}

static int start_renewer(struct lock *l, struct why *why)
{
    l->stop_fd = eventfd(0, EFD_CLOEXEC);
    int err = l->stop_fd < 0 ? -errno : -pthread_create(&l->renewer, NULL, renew, l);
    if (err)
        why_set(why, "cannot start a thread: %s", error_text_thread(err));
    if (err && l->stop_fd >= 0)
        close(l->stop_fd);

    l->has_renewer = !err;
    return err;
}

static int take(struct lock *l, const struct lineage *lineage, enum lock_mode mode,
                struct hex_text token, struct why *why)
{
    static const char *const modes[] = {"read", "write", "sweep"};
    *l = (struct lock){.target = lineage->repo->target, .lineage = lineage->tag, .mode = mode};
    snprintf(l->key, sizeof l->key, "locks/%s.%.16s.%.16s.%.16s.%d", modes[mode], HEX(l->lineage).s,
             token.s, pid_space().s, (int)getpid());

    int err = acquire(l, why);
    if (!err)
        err = read_salt(l, &l->salt, why);
    return err ? err : start_renewer(l, why);
}

int lock_take(struct lock *l, const struct lineage *lineage, enum lock_mode mode, struct why *why)
{
    struct uuid token;
    command_random_uuid(&token);
    return take(l, lineage, mode, HEX(token), why);
}

/* ---- open backups ---- */

static struct hex_text token_of(const struct backup *b)
{
    return hex_text(&b->digest, sizeof(struct tag));
}

int lock_take_for_backup(struct lock *l, struct repo *repo, const struct backup *b, struct why *why)
{
    return take(l, &(struct lineage){repo, b->lineage}, LOCK_READER, token_of(b), why);
}

static bool is_held_open(const struct holders *all, const struct backup *b)
{
    for (const struct holder *h = all->holder; h < all->holder + all->n; h++)
        if (strcmp(h->token, token_of(b).s) == 0 && is_running(all, h))
            return true;
    return false;
}

/* This command's own lock only tells it the time on the target's clock. */
int lock_find_open_backups(const struct lineage *lineage, struct backups *list, struct why *why)
{
    struct target *t = lineage->repo->target;
    struct lock own;
    struct holders all = {.own = &own, .now_s = time(NULL), .space = pid_space()};
    int err = lock_take(&own, lineage, LOCK_READER, why);
    if (!err)
        err = t->ops->list(t, "locks/", FILES_MAX, note_holder, &all, why);

    for (struct backup *b = list->backup; !err && b < list->backup + list->n; b++)
        if (tag_equal(&b->lineage, &lineage->tag))
            b->is_open = is_held_open(&all, b);

    lock_release(&own);
    free(all.holder);
    return err;
}

void lock_release(struct lock *l)
{
    struct why ignored; /* A lock that stays behind expires. */
    if (l->has_renewer) {
        eventfd_write(l->stop_fd, 1);
        pthread_join(l->renewer, NULL);
        close(l->stop_fd);
    }

    task_ignore_signal_for(RELEASE_MS);
    if (l->target)
        l->target->ops->remove(l->target, l->key, &ignored);
    task_ignore_signal(false);
    *l = (struct lock){0};
}
