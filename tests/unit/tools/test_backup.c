/* SPDX-License-Identifier: Apache-2.0 */
/* The layers of a backup that need no cluster: maps, sealed objects, listings, locks and garbage
 * collection. */

#include <semaphore.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <utime.h>

#include "base/util/bits.h"
#include "tests/lib/test.h"
#include "tools/backup/lock.h"
#include "tools/lib/transfer/s3_xml.h"
#include "tools/lib/transfer/task.h"
#include "tools/backup/upkeep/prune.h"

#define TEXT(s) (&(struct blob){(uint8_t *)(s), strlen(s)})

static struct why why;

/* ---- maps ---- */

#define N_BLOCKS 8192u

/* A volume, and the packs of its backups. The content of a block is the round of its last write. */
static struct model {
    uint32_t volume[N_BLOCKS];
    uint32_t stored[2048][PACK_BLOCKS], n_stored;
    struct digest_set present;
    struct region_map map;
} model;

static uint32_t back_up(uint64_t *changed)
{
    uint64_t allocated[MAP_BLOCKS / 64] = {0};
    struct pack p = {0};
    for (uint32_t i = 0; i < N_BLOCKS; i++)
        bit_assign(allocated, i, model.volume[i]);
    uint32_t n_missing = region_map_inherit(&model.map, &model.present, allocated, changed);
    for (uint32_t i = 0; i < N_BLOCKS; i++) {
        if (bit_get(changed, i) && model.volume[i]) {
            model.stored[model.n_stored][p.n_blocks] = model.volume[i];
            p.place[p.n_blocks++] = i;
        }
        if (p.n_blocks == PACK_BLOCKS || (p.n_blocks > 0 && i == N_BLOCKS - 1)) {
            p.name = digest_sha256(&model.n_stored, sizeof model.n_stored);
            digest_set_put(&model.present, &p.name, ++model.n_stored);
            region_map_add(&model.map, &p);
            p.n_blocks = 0;
        }
    }
    struct blob bytes = region_map_encode(&model.map);
    region_map_clear(&model.map);
    assert_true(region_map_decode(&bytes, N_BLOCKS, &model.map));
    free(bytes.p);
    return n_missing;
}

static void check_restore(void)
{
    uint32_t restored[N_BLOCKS] = {0};
    uint64_t n_read = 0;
    for (const struct pack *p = model.map.pack; p < model.map.pack + model.map.n_packs; p++) {
        uint32_t number = digest_set_get(&model.present, &p->name);
        assert_int_not_equal(number, 0);
        n_read += p->n_blocks;
        for (uint32_t i = 0; i < p->n_blocks; i++)
            if (p->place[i] != PLACE_NONE)
                restored[p->place[i]] = model.stored[number - 1][i];
    }
    assert_memory_equal(restored, model.volume, sizeof restored);
    assert_true(n_read * BLOCK_SIZE <= 2 * region_map_data_bytes(&model.map));
    assert_true(model.map.n_packs <= N_BLOCKS / 128 + 65);
}

TEST(a_long_chain_stays_right_and_compact)
{
    unsigned seed = 1;
    for (uint32_t round = 1; round <= 400; round++) {
        uint64_t changed[MAP_BLOCKS / 64] = {0};
        for (uint32_t n = round == 1 ? 4 * N_BLOCKS : round < 200 ? 3 : 100; n > 0; n--) {
            uint32_t i = (uint32_t)rand_r(&seed) % N_BLOCKS;
            model.volume[i] = n % 10 ? round : 0;
            bit_assign(changed, i, n % 20); /* Some holes are not reported as changes. */
        }
        if (round == 399) /* All objects are lost. */
            digest_set_clear(&model.present);
        assert_int_equal(back_up(changed) > 0, round == 399);
        check_restore();
    }
    region_map_clear(&model.map);
    digest_set_clear(&model.present);
}

/* ---- sealed objects ---- */

TEST(damage_never_gives_other_content)
{
    struct seal_keys keys[3] = {0};
    const struct blob *content = TEXT("some data, some data, some data");
    struct blob got;
    seal_keys_derive("one", 3, &keys[1]);
    seal_keys_derive("two", 3, &keys[2]);
    for (size_t k = 0; k < ARRAY_LEN(keys); k++) {
        const struct seal_keys *key = &keys[k];
        struct digest name = seal_name(key, SEAL_OBJECT, content);
        struct digest other = seal_name(&keys[(k + 1) % 3], SEAL_OBJECT, content);
        struct blob stored = seal_wrap(key, content);
        assert_false(digest_equal(&name, &other));
        assert_int_equal(memmem(stored.p, stored.len, "some data", 9) == NULL, key->is_keyed);
        assert_null(seal_unwrap(key, SEAL_OBJECT, &name, &stored, content->len, &got));
        free(got.p);
        assert_non_null(seal_unwrap(key, SEAL_OBJECT, &name, &stored, content->len - 1, &got));
        assert_non_null(seal_unwrap(key, SEAL_OBJECT, &other, &stored, 99, &got));
        assert_non_null(seal_unwrap(&keys[(k + 1) % 3], SEAL_OBJECT, &other, &stored, 99, &got));
        assert_true(!key->is_keyed || seal_unwrap(key, SEAL_MANIFEST, &name, &stored, 99, &got));
        for (size_t i = 0; i < stored.len; i++) {
            assert_non_null(
                seal_unwrap(key, SEAL_OBJECT, &name, &(struct blob){stored.p, i}, 99, &got));
            stored.p[i] ^= 1;
            if (!seal_unwrap(key, SEAL_OBJECT, &name, &stored, 99, &got)) {
                assert_memory_equal(got.p, content->p, content->len);
                free(got.p);
            }
            stored.p[i] ^= 1;
        }
        free(stored.p);
    }
}

/* ---- listings ---- */

static void note_entry(void *user, const struct target_entry *e)
{
    assert_string_equal(e->name, "a&b");
    assert_int_equal(e->size_bytes, 12);
    assert_int_equal(e->modified_s, 86401);
    ++*(int *)user;
}

#define PAGE(body) "<ListBucketResult>" body "</ListBucketResult>"
#define FILE_AT(key)                                                                    \
    "<Contents><Key>" key "</Key><LastModified>1970-01-02T00:00:01.000Z</LastModified>" \
    "<Size>12</Size></Contents>"
#define LAST "<IsTruncated>false</IsTruncated>"

TEST(a_doubtful_listing_is_refused)
{
    static const char *const bad[] = {
        "",
        "<html>" LAST "</html>",
        "<ListBucketResult>" LAST,
        PAGE(""),
        PAGE("<IsTruncated>true</IsTruncated>"),
        PAGE(LAST FILE_AT("elsewhere/x")),
        PAGE(LAST "<Contents><Key>p/x</Key></Contents>"),
        "<!DOCTYPE x [<!ENTITY e 'f'>]>" PAGE(LAST),
    };
    struct s3_page page;
    int n = 0;
    const char *good = PAGE("<IsTruncated>true</IsTruncated>" FILE_AT("p/a&amp;b")
                                FILE_AT("p/deeper/c") "<NextContinuationToken>t="
                                                      "</NextContinuationToken>");
    assert_true(s3_xml_page(TEXT(good), "p/", note_entry, &n, &page));
    assert_string_equal(page.token, "t=");
    assert_string_equal(page.last_key, "p/deeper/c");
    for (size_t i = 0; i < ARRAY_LEN(bad); i++)
        assert_false(s3_xml_page(TEXT(bad[i]), "p/", note_entry, &n, &page));
    assert_int_equal(n, 1);
}

/* ---- locks and garbage collection ---- */

static char dir[32];
static struct repo repo;
static struct lineage lineage = {.repo = &repo};

static int accept_new(const struct repo_creator *self, struct why *unused)
{
    return 0;
}

static int open_repo(void **state)
{
    snprintf(dir, sizeof dir, "backup-XXXXXX");
    lineage.tag = repo_lineage(&repo, "c", "1");
    return mkdtemp(dir) ? repo_open(&repo, dir, NULL, &(struct repo_creator){accept_new}, &why)
                        : -1;
}

static int remove_repo(void **state)
{
    repo_close(&repo);
    return command_remove_tree(dir);
}

static const char *path_of(const char *key)
{
    static char path[256];
    snprintf(path, sizeof path, "%s/%s", dir, key);
    return path;
}

static void touch(const char *key, time_t age_s)
{
    time_t t = time(NULL) - age_s;
    assert_int_equal(repo.target->ops->put(repo.target, key, TEXT(""), PUT_REPLACE, &why), 0);
    assert_int_equal(utime(path_of(key), &(struct utimbuf){t, t}), 0);
}

static bool exists(const char *key)
{
    return access(path_of(key), F_OK) == 0;
}

static struct digest put_object(const struct blob *content)
{
    struct digest name = seal_name(&repo.keys, SEAL_OBJECT, content);
    struct blob stored = seal_wrap(&repo.keys, content);
    assert_int_equal(repo_put_object(&lineage, &name, &stored, &why), 0);
    free(stored.p);
    return name;
}

static struct repo_key object_key(const struct digest *name)
{
    return repo_key(&lineage, REPO_OBJECTS, HEX(*name).s);
}

static enum gc_result collect(void)
{
    return prune_collect_garbage(&lineage, &(struct backups){0}, true, &(uint64_t){0}, &why);
}

/* A word such as "d1" is a backup of the volume d at the instant 1. "!" marks it as damaged, and a
 * capital letter as not chosen. Returns the words of those that expire. */
static const char *expiring(const char *words, unsigned n_kept)
{
    static char result[64];
    static char damage[] = "damaged";
    struct backup all[16] = {0};
    struct backups list = {all, 0};
    char *end = result;
    for (const char *w = words; *w; w += strcspn(w, " "), w += *w == ' ') {
        struct backup *b = &all[list.n++];
        memset(&b->lineage, w[0] | 0x20, sizeof b->lineage);
        b->id.b[0] = (uint8_t)w[1];
        b->manifest.size_bytes = BLOCK_SIZE;
        b->is_chosen = w[0] >= 'a';
        b->damage = w[2] == '!' ? damage : NULL;
    }
    *end = '\0';
    for (size_t i = 0; i < list.n; i++)
        if (prune_has_expired(&list, &all[i], n_kept))
            end += sprintf(end, "%c%c ", *(const char *)&all[i].lineage, all[i].id.b[0]);
    return result;
}

TEST(retention_keeps_the_last_instants_that_a_whole_list_has)
{
    assert_string_equal(expiring("d1 w1 d2 w2 d3 w3", 2), "d1 w1 ");
    assert_string_equal(expiring("d1 w1 d2 d3 d4", 2), "d2 ");
    assert_string_equal(expiring("d1 w1 d2 w3", 1), "");
    assert_string_equal(expiring("d1 w1 d2 w2!", 1), "");
    /* A schedule prunes one volume after the other. */
    assert_string_equal(expiring("d1 W1 d2 W2", 1), "d1 ");
    assert_string_equal(expiring("d1 W1 d2", 1), "");
    assert_string_equal(expiring("d1 W1", 0), "d1 ");
}

TEST(a_garbage_collection_respects_running_commands_only, WITH(open_repo, remove_repo))
{
    struct repo_key remote =
        repo_key(&lineage, "locks/write.", "0000000000000001.0000000000000002.3");
    struct digest garbage = put_object(TEXT("garbage"));
    struct lock lock, of_another_volume;
    touch(remote.s, 0);
    assert_int_equal(collect(), GC_SKIPPED);
    touch(remote.s, 2 * LOCK_EXPIRY_S);
    assert_int_equal(lock_take(&lock, &lineage, LOCK_WRITER, &why), 0);
    assert_false(exists(remote.s));
    assert_int_equal(collect(), GC_SKIPPED);
    touch(lock.key, 2 * LOCK_EXPIRY_S);
    assert_int_equal(lock_confirm(&lock, &why), 0);
    assert_int_equal(collect(), GC_SKIPPED);
    assert_true(exists(object_key(&garbage).s));
    lock_release(&lock);

    touch(remote.s, -100 * LOCK_EXPIRY_S);
    assert_int_equal(
        lock_take(&of_another_volume, &(struct lineage){.repo = &repo}, LOCK_WRITER, &why), 0);
    assert_int_equal(collect(), GC_DONE);
    assert_false(exists(object_key(&garbage).s));
    lock_release(&of_another_volume);
}

TEST(a_garbage_collection_removes_only_what_is_known_to_be_garbage, WITH(open_repo, remove_repo))
{
#define UNFINISHED \
    repo_key(&lineage, REPO_OBJECTS, TARGET_UNFINISHED "00000000000000000000000000000001").s
    struct pack p = {.name = put_object(TEXT("needed")), .n_blocks = 1};
    struct blob map = region_map_encode(&(struct region_map){&p, 1});
    struct region_ref ref = {0, put_object(&map)};
    struct backup b = {.manifest = {"c", "1", "db", "s", .sector_bytes = BLOCK_SIZE,
                                    .size_bytes = BLOCK_SIZE, .region = &ref, .n_regions = 1}};
    assert_int_equal(repo_put_backup(&repo, &b, &why), 0);
    touch(UNFINISHED, 0);
    touch("objects/notes.txt", 0);

    assert_int_equal(unlink(path_of(object_key(&ref.map).s)), 0);
    assert_int_equal(collect(), GC_FAILED);
    assert_true(exists(object_key(&p.name).s) && exists(UNFINISHED));

    put_object(&map);
    assert_int_equal(collect(), GC_DONE);
    assert_true(exists(object_key(&p.name).s) && !exists(UNFINISHED));

    assert_int_equal(repo_remove_backup(&repo, &b, &why), 0);
    assert_int_equal(collect(), GC_DONE);
    assert_false(exists(object_key(&p.name).s) || exists(object_key(&ref.map).s));
    assert_true(exists("objects/notes.txt"));
    free(map.p);
}

/* ---- directories ---- */

TEST(files_are_private_and_links_are_not_followed, WITH(open_repo, remove_repo))
{
    struct target *t = repo.target;
    struct blob got;
    struct stat st;
    char secret[256];
    umask(0);
    assert_int_equal(t->ops->put(t, "outside/secret", TEXT("secret"), PUT_NEW, &why), 0);
    snprintf(secret, sizeof secret, "%s", path_of("outside/secret"));
    assert_true(stat(path_of("outside"), &st) == 0 && (st.st_mode & 077) == 0);

    assert_int_equal(symlink("outside", path_of("backups")), 0);
    assert_true(t->ops->get(t, "backups/secret", 100, &got, &why) < 0);
    assert_true(t->ops->put(t, "backups/secret", TEXT("x"), PUT_REPLACE, &why) < 0);
    assert_true(t->ops->remove(t, "backups/secret", &why) < 0);
    assert_true(t->ops->list(t, "backups/", 100, note_entry, NULL, &why) < 0);

    assert_int_equal(symlink("../outside/secret", path_of("objects/soft")), 0);
    assert_int_equal(link(secret, path_of("objects/hard")), 0);
    assert_true(t->ops->get(t, "objects/soft", 100, &got, &why) < 0);
    assert_int_equal(t->ops->put(t, "objects/soft", TEXT("x"), PUT_REPLACE, &why), 0);
    assert_int_equal(t->ops->put(t, "objects/hard", TEXT(""), PUT_REPLACE, &why), 0);
    assert_true(stat(secret, &st) == 0 && st.st_size == 6 && (st.st_mode & 077) == 0);
}

static sem_t may_answer, is_closed;

static int list_late(struct target *t, const char *prefix, size_t max_files, target_visit *visit,
                     void *user, struct why *unused)
{
    sem_wait(&may_answer);
    visit(user, &(struct target_entry){"a&b", 12, 86401, false});
    return 0;
}

static void note_closing(struct target *t)
{
    sem_post(&is_closed);
}

static int remove_nothing(struct target *t, const char *key, struct why *unused)
{
    return 0;
}

/* An open backup runs for days, and must outlive a reboot of the file server. */
TEST(a_target_works_again_when_the_hung_call_has_ended)
{
    static const struct target_ops ops = {
        .list = list_late, .remove = remove_nothing, .close = note_closing};
    static struct target hung = {.ops = &ops, .name = "hung"};
    struct target *t = target_with_timeout(&hung, 1);
    sem_init(&may_answer, 0, 0);
    sem_init(&is_closed, 0, 0);
    assert_int_equal(t->ops->list(t, "locks/", 100, note_entry, NULL, &why), -ETIMEDOUT);
    assert_int_equal(t->ops->remove(t, "locks/own", &why), -ETIMEDOUT);

    sem_post(&may_answer);
    while (t->ops->remove(t, "locks/own", &why) < 0)
        clock_sleep_ms(1);

    t->ops->close(t);
    sem_wait(&is_closed);
}

TEST(a_call_that_hangs_is_abandoned)
{
    static const struct target_ops ops = {.list = list_late, .close = note_closing};
    static struct target hung = {.ops = &ops, .name = "hung"};
    struct target *t = target_with_timeout(&hung, 1);
    int n = 0;
    sem_init(&may_answer, 0, 0);
    sem_init(&is_closed, 0, 0);
    assert_int_equal(t->ops->list(t, "locks/", 100, note_entry, &n, &why), -ETIMEDOUT);
    assert_int_equal(t->ops->remove(t, "locks/own", &why), -ETIMEDOUT);
    t->ops->close(t);
    sem_post(&may_answer);
    sem_wait(&is_closed);
    assert_int_equal(n, 0);
}

/* Like a request to an S3 server that does not answer, it ends only by an interruption. */
static int remove_slowly(struct target *t, const char *key, struct why *reason)
{
    if (task_check(reason) < 0 || task_sleep(60000, reason) == 0)
        _exit(1);
    return -EIO;
}

TEST(an_interrupted_command_tries_only_briefly_to_remove_its_lock)
{
    static const struct target_ops ops = {.remove = remove_slowly};

    /* An interruption lasts as long as its process. */
    pid_t child = fork();
    if (child == 0) {
        task_begin(PROGRESS_NONE, 0);
        raise(SIGTERM);
        lock_release(&(struct lock){.target = &(struct target){.ops = &ops, .name = "hung"}});
        _exit(0);
    }

    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
}
