/* SPDX-License-Identifier: Apache-2.0 */
/* See lock.h. A command writes its own lock file, and then lists the others. Of two commands that
 * conflict, at least one therefore sees the other.
 *
 * A lock file is written only once. A second file, with the suffix ".alive", renews it. A lock that
 * another command has removed thus stays removed, and its holder can find that out. */
#include "tools/backup/lock.h"

#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/text.h"
#include "tools/backup/task.h"

#define RENEW_MS 30000
#define WAIT_MS 250u
#define ALIVE ".alive"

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
    FILE *f = fopen("/proc/sys/kernel/random/boot_id", "re");
    if (f && fgets(facts.boot_id, sizeof facts.boot_id, f) && stat("/proc/self/ns/pid", &st) == 0)
        facts.namespace = st.st_ino;
    else
        random_uuid(&facts.random);
    if (f)
        fclose(f);
    struct digest d = digest_sha256(&facts, sizeof facts);
    return hex_text(&d, sizeof(struct tag));
}

static struct repo_key alive_key(const char *key)
{
    struct repo_key alive;
    snprintf(alive.s, sizeof alive.s, "%.160s" ALIVE, key);
    return alive;
}

/* ---- the locks of all commands ---- */

struct holder {
    char key[TARGET_KEY_BYTES - 16], mode[6], token[17], space[17];
    pid_t pid;
    int64_t seen_s; /* The later time of its two files. */
    bool has_lock;  /* Otherwise only the file that renews it is left. */
};

struct holders {
    struct holder *holder;
    size_t n;
    const char *own_key;
    int64_t now_s; /* When this command last wrote its lock. No clock of a host takes part. */
};

static void note_holder(void *user, const struct target_entry *e)
{
    struct holders *all = user;
    struct holder h = {0};
    char pid[10];
    int end = 0;
    if (sscanf(e->name, "%5[a-z].%16[0-9a-f].%16[0-9a-f].%9[0-9]%n", h.mode, h.token, h.space, pid,
               &end) != 4 ||
        (e->name[end] && strcmp(e->name + end, ALIVE) != 0))
        return;
    h.pid = (pid_t)strtol(pid, NULL, 10);
    snprintf(h.key, sizeof h.key, "locks/%.*s", end, e->name);
    size_t i = 0;
    while (i < all->n && strcmp(all->holder[i].key, h.key) != 0)
        i++;
    if (i == all->n) {
        all->holder = realloc_must(all->holder, ++all->n * sizeof h);
        all->holder[i] = h;
    }
    all->holder[i].has_lock |= !e->name[end];
    if (e->modified_s > all->holder[i].seen_s)
        all->holder[i].seen_s = e->modified_s;
    if (strcmp(h.key, all->own_key) == 0 && e->modified_s > all->now_s)
        all->now_s = e->modified_s;
}

static bool is_running(const struct holders *all, const struct holder *h)
{
    if (!h->has_lock || all->now_s - h->seen_s > LOCK_EXPIRY_S)
        return false;
    return strcmp(h->space, pid_space().s) != 0 || kill(h->pid, 0) == 0 || errno != ESRCH;
}

static int remove_files(struct target *t, const char *key, struct why *why)
{
    return t->ops->remove(t, key, why) < 0 ? -1 : t->ops->remove(t, alive_key(key).s, why);
}

/* Lists the locks of the other running commands, and removes the rest. The caller frees the list,
 * also after a failure. */
static int list_others(struct lock *l, struct holders *all, struct why *why)
{
    size_t n = 0;
    *all = (struct holders){.own_key = l->key};
    if (l->target->ops->list(l->target, "locks", note_holder, all, why) < 0)
        return -1;
    for (size_t i = 0; i < all->n; i++) {
        struct holder h = all->holder[i];
        if (strcmp(h.key, l->key) == 0)
            continue;
        if (is_running(all, &h))
            all->holder[n++] = h;
        else if (remove_files(l->target, h.key, why) < 0)
            return -1;
    }
    all->n = n;
    return 0;
}

static int find_conflict(struct lock *l, enum lock_mode mode, struct why *why)
{
    struct holders all;
    int err = list_others(l, &all, why);
    if (!err && all.now_s == 0)
        err = because(why, "%s does not list the lock that was just written", l->target->name);
    for (size_t i = 0; !err && i < all.n; i++) {
        if (mode != LOCK_SWEEP && strcmp(all.holder[i].mode, "sweep") != 0)
            continue;
        because(why,
                "another command uses %s (%s; a lock expires %d minutes after its command has "
                "crashed)",
                l->target->name, all.holder[i].key, LOCK_EXPIRY_S / 60);
        err = -EBUSY;
    }
    free(all.holder);
    return err;
}

int lock_is_held(struct lock *own, const struct tag *token, struct why *why)
{
    struct holders all;
    int held = list_others(own, &all, why);
    for (size_t i = 0; held == 0 && i < all.n; i++)
        held = strcmp(all.holder[i].token, HEX(*token).s) == 0;
    free(all.holder);
    return held;
}

/* ---- this command's lock ---- */

int lock_confirm(struct lock *l, struct why *why)
{
    struct blob content;
    int err = l->target->ops->get(l->target, l->key, &content, why);
    if (err == -ENOENT)
        return because(why, "this command has lost its lock on %s, because it was stalled for long",
                       l->target->name);
    if (err)
        return -1;
    free(content.p);
    return 0;
}

int lock_check_fresh(const struct lock *l, struct why *why)
{
    if (uptime_s() - l->renewed_s > LOCK_EXPIRY_S / 2)
        return because(why, "this command could not renew its lock on %s", l->target->name);
    return 0;
}

static void *renew(void *user)
{
    struct lock *l = user;
    struct pollfd stop = {.fd = l->stop_fd, .events = POLLIN};
    struct why why;
    while (poll(&stop, 1, RENEW_MS) <= 0) {
        int64_t began_s = uptime_s();
        /* After a long gap, another command may be about to remove the lock. */
        if (l->target->ops->put(l->target, alive_key(l->key).s, &empty, PUT_REPLACE, &why) == 0 &&
            lock_confirm(l, &why) == 0 && lock_check_fresh(l, &why) == 0)
            l->renewed_s = began_s;
    }
    return NULL;
}

static int start_renewer(struct lock *l, struct why *why)
{
    l->stop_fd = eventfd(0, EFD_CLOEXEC);
    if (l->stop_fd < 0)
        return because(why, "cannot create an eventfd: %s", error_text(-errno));
    int err = pthread_create(&l->renewer, NULL, renew, l);
    if (err) {
        close(l->stop_fd);
        return because(why, "cannot start a thread: %s", error_text_thread(-err));
    }
    l->has_renewer = true;
    return 0;
}

int lock_take(struct lock *l, struct repo *r, enum lock_mode mode, struct why *why)
{
    static const char *const modes[] = {"read", "write", "sweep"};
    struct uuid random;
    random_uuid(&random);
    *l = (struct lock){.target = r->target, .renewed_s = uptime_s()};
    memcpy(&l->token, &random, sizeof l->token);
    snprintf(l->key, sizeof l->key, "locks/%s.%.16s.%.16s.%d", modes[mode], HEX(l->token).s,
             pid_space().s, (int)getpid());
    if (l->target->ops->put(l->target, l->key, &empty, PUT_REPLACE, why) < 0) {
        /* Without a lock, a reader risks only an error about a missing object. */
        return mode == LOCK_READ ? task_check(why) : -1;
    }
    if (start_renewer(l, why) < 0)
        return -1;
    int err = find_conflict(l, mode, why);
    for (unsigned n = 1; err == -EBUSY && mode != LOCK_SWEEP; n++) {
        if (n == 2000 / WAIT_MS)
            fprintf(stderr, "waiting, because %s\n", why->text);
        err = task_sleep(WAIT_MS, why) < 0 ? -1 : find_conflict(l, mode, why);
    }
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
    task_forgive();
    if (l->target)
        remove_files(l->target, l->key, &ignored);
    *l = (struct lock){0};
}
