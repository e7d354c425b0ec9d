/* SPDX-License-Identifier: Apache-2.0 */
/* The page of metrics: its values for recorded statuses, and its validity for any status. */
#include "tests/lib/manager/health_rig.h"

#include <regex.h>

#include "base/rpc/principal.h"
#include "base/util/text.h"
#include "manager/metrics/table.h"

#define LINES_MAX 4000

/* A replica that resyncs and scrubs at the same time, with every field that a status can have. */
static const char full_replica[] =
    "{\"name\":\"disk-1\",\"role\":\"replica\",\"version\":\"0.1.0\",\"state\":"
    "\"up\",\"uptime_ms\":90500,\"groups\":[{\"group\":7,\"size_bytes\":1073741824,"
    "\"state\":\"resyncing\",\"promised_round\":5,\"commit\":900,\"applied\":800,\"last\":"
    "905,\"durable\":890,\"floor\":100,\"behind_slots\":12,\"lost_slots\":2,\"used_bytes\":4096,"
    "\"in_stream\":true,\"holder\":{\"name\":\"fe-1\",\"id\":\"x\",\"remaining_ms\":"
    "1500},\"state_ms\":2500,\"complete\":false,\"membership_slot\":3,"
    "\"voters\":[\"00000000-0000-0000-0000-000000000001\",\"00000000-0000-0000-0000-"
    "000000000002\",\"00000000-0000-0000-0000-000000000003\"],"
    "\"trace\":{\"every\":64,\"writes\":10,\"receive_us\":100,\"wait_us\":20,\"disk_us\":1500,"
    "\"answer_us\":8,\"samples\":[[64,10,2,150,1]]},"
    "\"resync\":{\"done_bytes\":4096,\"left_bytes\":8192,\"unchanged_bytes\":1048576,"
    "\"rate_bytes_per_s\":2048,\"eta_s\":4,\"source_latency_us\":250,\"since_ms\":7000,"
    "\"refused\":\"nobody has "
    "it\"}}],\"store\":{\"wal\":{\"head_lsn\":9000,\"durable_lsn\":8000,\"redo_lsn\":"
    "7000,\"tail_lsn\":1000,\"batches\":11,\"bytes\":12288,"
    "\"write_us\":1250,\"torn_batches\":1,\"rotten_batches\":2,\"lost_slots\":3},"
    "\"capacity_bytes\":134217728,\"provisioned_bytes\":67108864,\"used_bytes\":33554432,"
    "\"reserved_bytes\":8192,\"discarded_bytes\":0,\"groups\":1,\"groups_max\":4096,"
    "\"regions\":3,\"regions_max\":32768,\"full\":false,\"overlay_bytes\":77,\"overlay_"
    "peak_bytes\":78,"
    "\"map_cache_bytes\":88,\"checkpoint\":4,\"checkpoints_done\":6,\"write_back_"
    "bytes\":99,\"bad_blocks\":5,\"repaired_blocks\":4,\"checkpointing\":true,"
    "\"can_grow\":false},\"counters\":{\"drive_errors\":7,"
    "\"accepts\":1,\"reads\":2,\"catchup_entries\":3,"
    "\"large_local_reads\":2,\"shared_reads\":1,"
    "\"served_entries\":4,\"repairs_open\":5,\"refused\":6,\"blocks_served\":7,"
    "\"bytes_resynced\":8,\"bytes_unchanged\":9,\"memory_bytes\":10,\"memory_reserved_bytes\":11,"
    "\"log_"
    "lines_dropped\":12},\"last_disk_error\":{\"text\":\"EIO\","
    "\"ago_ms\":60000},\"scrub\":{\"state\":\"running\",\"now\":{\"pass\":2,"
    "\"total_bytes\":1000,\"done_bytes\":250,\"rate_bytes_per_s\":8388608},\"last\":{"
    "\"pass\":1,\"verified_bytes\":5000,\"bad_blocks\":3,\"lost_blocks\":1,"
    "\"divergent_blocks\":1,\"rewritten_pages\":2,\"undecided_blocks\":6,\"skipped_chunks\":7,"
    "\"repaired_blocks\":2,\"unrepaired_blocks\":1,\"finished_at\":1700000000},"
    "\"groups\":[{\"group\":7,\"passes\":9,\"last_done_at\":1700000001}]}}";

static const char good_replica[] =
    "{\"version\":\"0.1.0\",\"state\":\"up\",\"uptime_ms\":1,\"groups\":[{\"group\":7,"
    "\"size_bytes\":1073741824,\"state\":\"up to date\",\"promised_round\":5,"
    "\"commit\":1000,\"applied\":990,\"last\":1000,\"durable\":1000,\"in_stream\":true,"
    "\"complete\":true,\"holder\":{\"name\":\"fe-1\",\"remaining_ms\":1900},"
    "\"voters\":[\"00000000-0000-0000-0000-000000000001\",\"00000000-0000-0000-0000-"
    "000000000002\",\"00000000-0000-0000-0000-000000000003\"]}]}";

static const char full_frontend[] =
    "{\"name\":\"fe-1\",\"version\":\"0.1.0\",\"uptime_ms\":4000,\"clients\":2,\"requests\":300,"
    "\"counters\":{\"reads\":1,\"writes\":2,\"read_bytes\":3,\"written_bytes\":4},"
    "\"errors\":1,\"payload_"
    "bytes\":4096,\"memory_bytes\":8192,\"memory_reserved_bytes\":16384,\"log_lines_dropped\":13,"
    "\"volumes\":["
    "{\"name\":\"vol "
    "\\\"0\\\"\",\"state\":\"attached\",\"requests\":3,\"requests_failed\":1,\"sessions\":2,"
    "\"read_bytes\":8192,\"written_bytes\":4096,"
    "\"entries\":50,\"chained_bytes\":65536,\"chain_breaks\":1,\"reads\":"
    "60,\"read_hedges\":7,\"read_retries\":8,\"throttled_us\":1500000,"
    "\"trace\":{\"every\":64,\"writes\":9,\"prepare_us\":30,\"checksum_us\":4,\"quorum_us\":1800,"
    "\"reply_us\":5,\"samples\":[]},"
    "\"no_space\":false,\"chosen\":1000,\"in_flight\":4,\"retained_bytes\":123,\"replicas\":["
    "{\"name\":\"disk-1\",\"link\":\"waiting\",\"stream\":\"down\",\"acked\":1,\"connects\":9},"
    "{\"name\":\"disk-1\",\"link\":\"up\",\"stream\":\"open\",\"acked\":999,\"applied\":998,"
    "\"lag\":1,"
    "\"credit_bytes\":131072,\"unsent_bytes\":3,\"connects\":4,\"reads\":5,"
    "\"reads_outstanding\":6,\"reads_bad\":7,\"reads_hedged\":8,\"read_us\":900,"
    "\"traced_acks\":9,\"traced_ack_us\":1700,\"traced_decided\":3}]},{\"name\":\"vol "
    "\\\"0\\\"\",\"state\":\"held\"}]}";

/* ---- a page ---- */

struct sheet {
    char *text;
    const char *line[LINES_MAX];
    unsigned n;
};

/* There are three voters, another disk and a front end. NULL means that a daemon does not answer.
 */
static void sheet_make(struct sheet *s, const char *const replica[4], const char *frontend)
{
    memset(s, 0, sizeof *s);
    rig_start(4);
    for (unsigned i = 0; i < 3; i++) {
        struct member_row row = rig_row(i);
        row.leased = 1;
        TEXT_SET(row.holder, "fe-1");
        if (replica[i] == full_replica) {
            row.flags = 0;
            row.commit = row.last = 890;
            row.resync_left_bytes = 8192;
        }
        rig_report(i, &row);
    }
    for (unsigned i = 0; i < 4; i++) {
        if (replica[i])
            rig_status(rig_disk(i), replica[i]);
        else
            rig_fail(i);
    }
    snprintf(rig.frontend->node.name, NAME_MAX_BYTES, "a\\b\"c\nd\x01\xff");
    if (frontend)
        rig_status(rig.frontend, frontend);
    else
        inventory_take_failure(rig.inventory, rig.frontend, 0, -ETIMEDOUT, "it does not answer");
}

static bool matches(const char *pattern, const char *s)
{
    regex_t re;
    assert_int_equal(regcomp(&re, pattern, REG_EXTENDED | REG_NOSUB), 0);
    bool good = regexec(&re, s, 0, NULL, 0) == 0;
    regfree(&re);
    return good;
}

static void series_of(const char *line, char *buf, size_t cap)
{
    const char *end = strrchr(line, ' ');
    assert_non_null(end);
    snprintf(buf, cap, "%.*s", (int)(end - line), line);
}

/* Every line is one of three kinds; a name's HELP and TYPE come once, together, before its samples,
 * which follow each other; no series comes twice. */
static void check_format(const struct sheet *s)
{
    char name[128] = "", head[160], series[1024], other[1024];
    for (unsigned i = 0; i < s->n; i++) {
        const char *l = s->line[i];
        if (strncmp(l, "# HELP ", 7) == 0) {
            assert_true(matches("^# HELP qbd_[a-z0-9_]+ [A-Z0-9-][^\\]*[.]$", l));
            snprintf(name, sizeof name, "%.*s", (int)strcspn(l + 7, " "), l + 7);
            snprintf(head, sizeof head, "# TYPE %s ", name);
            assert_true(i + 2 < s->n && strncmp(s->line[i + 1], head, strlen(head)) == 0);
            const char *type = s->line[i + 1] + strlen(head);
            assert_true(strcmp(type, "gauge") == 0 || strcmp(type, "counter") == 0);
            assert_int_equal(strcmp(type, "counter") == 0,
                             strlen(name) > 6 && strcmp(name + strlen(name) - 6, "_total") == 0);
            snprintf(head, sizeof head, "# HELP %s ", name);
            for (unsigned k = 0; k < i; k++)
                assert_true(strncmp(s->line[k], head, strlen(head)) != 0);
            i++;
            assert_true(s->line[i + 1][0] != '#');
            continue;
        }
        if (!matches(
                "^qbd_[a-z_]+[{]cluster=\"[0-9a-f-]{36}\"(,[a-z]+=\"([^\"\\]|\\\\[\\\"n])*\")*[}] "
                "(-?[0-9]+([.][0-9]+)?(e[+-][0-9]+)?)$",
                l))
            fail_msg("no sample: %s", l);
        assert_true(strncmp(l, name, strlen(name)) == 0 && l[strlen(name)] == '{');
        series_of(l, series, sizeof series);
        for (unsigned k = 0; k < i; k++)
            if (s->line[k][0] != '#') {
                series_of(s->line[k], other, sizeof other);
                if (strcmp(series, other) == 0)
                    fail_msg("twice: %s", series);
            }
    }
}

static void sheet_write(struct sheet *s)
{
    s->text = metrics_describe(&rig.in);
    assert_true(s->text[strlen(s->text) - 1] == '\n');
    for (char *p = s->text, *end; (end = strchr(p, '\n')); p = end + 1) {
        *end = '\0';
        assert_true(s->n < LINES_MAX);
        s->line[s->n++] = p;
    }
    check_format(s);
}

/* The value of the one series of that name which has all these labels, as text; "": there is none.
 */
static const char *value(const struct sheet *s, const char *name, const char *labels)
{
    const char *found = "";
    for (unsigned i = 0; i < s->n; i++) {
        const char *l = s->line[i];
        if (strncmp(l, name, strlen(name)) != 0 || l[strlen(name)] != '{' || !strstr(l, labels))
            continue;
        assert_string_equal(found, "");
        found = strrchr(l, ' ') + 1;
    }
    return found;
}

static unsigned count(const struct sheet *s, const char *text)
{
    unsigned n = 0;
    for (unsigned i = 0; i < s->n; i++)
        n += s->line[i][0] != '#' && strstr(s->line[i], text) != NULL;
    return n;
}

/* ---- tests ---- */

static const char *const usual[4] = {good_replica, full_replica, good_replica, NULL};

TEST(metrics_have_the_values_of_the_statuses)
{
    struct sheet s;
    sheet_make(&s, usual, full_frontend);
    sheet_write(&s);
    static const struct {
        const char *name, *labels, *want;
    } facts[] = {
        {"qbd_exporter_scrape_errors", "", "1"},
        {"qbd_volume_size_bytes", "volume=\"vol7\"", "1073741824"},
        {"qbd_volume_voters", "", "3"},
        {"qbd_volume_replicas_answering", "", "3"},
        {"qbd_volume_replicas_up_to_date", "", "2"},
        {"qbd_volume_redundancy", "", "0"},
        {"qbd_volume_quorum", "", "1"},
        {"qbd_volume_in_use", "", "1"},
        {"qbd_volume_holder", "holder=\"fe-1\"", "1"},
        {"qbd_replica_up", "replica=\"disk-1\"", "1"},
        {"qbd_replica_up", "replica=\"disk-3\"", "0"},
        {"qbd_replica_uptime_seconds", "replica=\"disk-1\"", "90.5"},
        {"qbd_replica_wal_written_bytes_total", "replica=\"disk-1\"", "12288"},
        {"qbd_replica_wal_write_latency_seconds", "replica=\"disk-1\"", "0.00125"},
        {"qbd_replica_store_provisioned_bytes", "replica=\"disk-1\"", "67108864"},
        {"qbd_replica_store_can_grow", "replica=\"disk-1\"", "0"},
        {"qbd_replica_drive_errors_total", "", "7"},
        {"qbd_replica_last_disk_error_age_seconds", "", "60"},
        {"qbd_replica_memory_bytes", "replica=\"disk-1\"", "10"},
        {"qbd_replica_memory_reserved_bytes", "replica=\"disk-1\"", "11"},
        {"qbd_frontend_memory_reserved_bytes", "", "16384"},
        {"qbd_replica_log_lines_dropped_total", "replica=\"disk-1\"", "12"},
        {"qbd_frontend_log_lines_dropped_total", "", "13"},
        {"qbd_replica_scrub_running", "replica=\"disk-1\"", "1"},
        {"qbd_replica_scrub_done_bytes", "", "250"},
        {"qbd_replica_scrub_last_divergent_blocks", "", "1"},
        {"qbd_replica_scrub_last_unrepaired_blocks", "", "1"},
        {"qbd_replica_scrub_last_completed_timestamp_seconds", "volume=\"vol7\",replica=\"disk-1\"",
         "1700000001"},
        {"qbd_replica_state", "replica=\"disk-1\",state=\"resyncing\"", "1"},
        {"qbd_replica_state", "replica=\"disk-0\",state=\"up_to_date\"", "1"},
        {"qbd_replica_behind_entries", "replica=\"disk-1\"", "110"},
        {"qbd_replica_resync_active", "replica=\"disk-1\"", "1"},
        {"qbd_replica_resync_active", "replica=\"disk-0\"", "0"},
        {"qbd_replica_resync_left_bytes", "", "8192"},
        {"qbd_replica_resync_refused", "", "1"},
        {"qbd_frontend_up", "", "1"},
        {"qbd_frontend_requests_total", "", "300"},
        {"qbd_frontend_volume_state", "state=\"attached\"", "1"},
        {"qbd_frontend_volume_state", "state=\"held\"", "0"},
        {"qbd_frontend_volume_no_space", "volume=\"vol \\\"0\\\"\"", "0"},
        {"qbd_frontend_peer_up", "peer=\"disk-1\"",
         "1"}, /* of two of that name, the one that is connected */
        {"qbd_frontend_peer_connects_total", "", "4"},
        {"qbd_frontend_peer_read_latency_seconds", "", "0.0009"},
        {"qbd_frontend_volume_traced_quorum_seconds_total", "", "0.0018"},
    };
    for (size_t i = 0; i < ARRAY_LEN(facts); i++)
        if (strcmp(value(&s, facts[i].name, facts[i].labels), facts[i].want) != 0)
            fail_msg("%s{%s} is %s, not %s", facts[i].name, facts[i].labels,
                     value(&s, facts[i].name, facts[i].labels), facts[i].want);
    /* Backslashes and quotes are escaped, and unprintable bytes are replaced. */
    assert_int_equal(count(&s, "frontend=\"a\\\\b\\\"c?d??\""), count(&s, "frontend="));
    free(s.text);
}

TEST(a_silent_daemon_has_up_0_and_nothing_else)
{
    struct sheet s;
    sheet_make(&s, (const char *const[4]){good_replica, NULL, NULL, NULL}, NULL);
    sheet_write(&s);
    assert_string_equal(value(&s, "qbd_replica_up", "disk-1"), "0");
    assert_string_equal(value(&s, "qbd_replica_state", "disk-1\",state=\"unreachable\""), "1");
    assert_int_equal(count(&s, "replica=\"disk-1\""), 2);
    assert_int_equal(count(&s, "replica=\"disk-3\""), 1); /* not of the volume */
    assert_string_equal(value(&s, "qbd_frontend_up", ""), "0");
    assert_int_equal(count(&s, "frontend="), 1);
    assert_string_equal(value(&s, "qbd_volume_redundancy", ""), "-1");
    assert_string_equal(value(&s, "qbd_volume_quorum", ""), "0");
    assert_string_equal(value(&s, "qbd_exporter_scrape_errors", ""), "4");
    free(s.text);
    sheet_make(&s, (const char *const[4]){0}, NULL);
    sheet_write(&s);
    assert_string_equal(value(&s, "qbd_volume_in_use", ""), "");
    assert_string_equal(value(&s, "qbd_volume_redundancy", ""), "-2");
    free(s.text);
}

TEST(a_learner_is_listed)
{
    struct sheet s;
    sheet_make(&s, (const char *const[4]){good_replica, NULL, good_replica, NULL}, NULL);
    struct member_row row = rig_row(0);
    row.identity = row.membership.learner[0] = rig_disk(3)->node.identity;
    row.membership.slot = row.membership.n_learners = 1;
    rig_report(3, &row);
    rig_status(rig_disk(3), full_replica);
    sheet_write(&s);
    assert_string_equal(value(&s, "qbd_replica_resync_left_bytes", "disk-3"), "8192");
    free(s.text);
}

TEST(a_resync_from_the_log_has_bytes_left)
{
    rig_start(3);
    for (unsigned i = 0; i < 3; i++) {
        struct member_row row = rig_row(i);
        row.used_bytes = 3 * BLOCK_SIZE;
        if (i == 2) {
            row.flags = 0;
            row.used_bytes = row.resync_done_bytes = BLOCK_SIZE;
        }
        rig_report(i, &row);
    }
    struct sheet s = {0};
    sheet_write(&s);
    assert_string_equal(value(&s, "qbd_cluster_resync_left_bytes", ""), "8192");
    free(s.text);

    /* The copy of a lost disk waits for its turn, and counts already. */
    rig.marks[1].lost = true;
    rig_fail(1);
    s = (struct sheet){0};
    sheet_write(&s);
    assert_string_equal(value(&s, "qbd_cluster_resync_left_bytes", ""), "20480");
    free(s.text);
}

TEST(a_large_cluster_lists_the_volumes_with_problems)
{
    rig_start(4);
    for (unsigned i = 0; i < 1200; i++)
        rig_add_volume(10 + i, 0);
    rig_add_volume(5000, 1);
    rig_fail(3);
    char *text = metrics_describe(&rig.in);
    assert_non_null(strstr(text, "\"vol5000\""));
    assert_null(strstr(text, "\"vol1200\""));
    free(text);
}

/* A status is another process's: it may be of another version, or nonsense. */
TEST(a_malformed_status_gives_a_valid_page)
{
    static const char *const nonsense[] = {
        "{}",
        "{\"groups\":7,\"store\":[],\"counters\":\"x\",\"scrub\":1}",
        "{\"groups\":[7,null,{\"group\":\"7\"},{\"group\":7,\"voters\":[1,2],\"resync\":[],"
        "\"holder\":3,\"commit\":\"9\"}"
        "]}",
        "{\"groups\":[{\"group\":7},{\"group\":7}],\"store\":{\"wal\":null,\"used_bytes\":-1,"
        "\"bad_blocks\":1e300}}",
        "{\"groups\":[{\"group\":7,\"state\":\"a\\nb\",\"commit\":-5,\"holder\":{\"name\":"
        "\"x\\\"y\\\\\\nz\\u0001\"}}],"
        "\"scrub\":{\"now\":null,\"last\":[],\"groups\":{}}}",
        "{\"volumes\":7}",
        "{\"volumes\":[1,{\"name\":7},{\"name\":\"\"},{\"name\":\"a\"},{\"name\":\"a\","
        "\"replicas\":[]},{\"name\":"
        "\"b\",\"replicas\":[3,{\"name\":\"r\"},{\"name\":\"r\",\"link\":\"up\"},{\"name\":\"r\","
        "\"link\":\"up\"}]}]}",
    };
    for (size_t i = 0; i < ARRAY_LEN(nonsense); i++) {
        struct sheet s;
        sheet_make(&s, (const char *const[4]){nonsense[i], good_replica, full_replica, nonsense[i]},
                   nonsense[i]);
        sheet_write(&s);
        assert_string_equal(value(&s, "qbd_replica_up", "disk-0"), "1");
        free(s.text);
    }
}

/* ---- the reference page ---- */

#define REFERENCE QBD_DOCS "/reference/metrics.md"

/* A metric belongs to the first section whose pattern matches a sample of it. */
static const char *section_of(const struct sheet *s, const char *name)
{
    static const char *const sections[][2] = {
        {"^qbd_volume_", "Volumes"},
        {"^qbd_mirror_", "Mirrors"},
        {"^qbd_schedule_", "Schedules"},
        {"^qbd_replica_resync_.*volume=", "Resyncs"},
        {"^qbd_replica_.*volume=", "Replicas, per volume"},
        {"^qbd_replica_scrub_", "Scrubs"},
        {"^qbd_replica_", "Replicas"},
        {"^qbd_frontend_.*peer=", "Front ends, per volume and replica"},
        {"^qbd_frontend_.*volume=", "Front ends, per volume"},
        {"^qbd_frontend_", "Front ends"},
        {"^qbd_", "Cluster"},
    };
    for (unsigned i = 0; i < s->n; i++) {
        if (strncmp(s->line[i], name, strlen(name)) != 0 || s->line[i][strlen(name)] != '{')
            continue;
        for (size_t k = 0; k < ARRAY_LEN(sections); k++)
            if (matches(sections[k][0], s->line[i]))
                return sections[k][1];
    }
    fail_msg("%s is defined, but a page with all metrics lacks it", name);
    return "";
}

static bool put_row(FILE *out, const struct sheet *s, const char *section,
                    const struct metric_family *m)
{
    return strcmp(section_of(s, m->name), section) == 0 &&
           fprintf(out, "| `%s` | %s | %s |\n", m->name, m->type, m->help) > 0;
}

/* Returns the number of rows. */
static unsigned put_table(FILE *out, const struct sheet *s, const char *section)
{
    unsigned n = 0;
    fputs("| metric | type | meaning |\n|---|---|---|\n", out);
    for (unsigned i = 0; i < METRICS_COMPUTED; i++)
        n += put_row(out, s, section, &metrics_computed[i]);
    for (unsigned i = 0; i < METRICS_SUBJECTS; i++)
        for (size_t k = 0; k < metrics_tables[i].n; k++)
            n += put_row(out, s, section, &metrics_tables[i].row[k].family);
    return n;
}

/* Returns the reference page with new tables. The caller frees it. */
static char *generate_reference(const struct sheet *s, const char *old)
{
    char *text, section[64] = "";
    size_t size;
    unsigned n_rows = 0, n_families = 0;
    FILE *out = open_memstream(&text, &size);
    for (const char *line = old, *end; (end = strchr(line, '\n')); line = end + 1) {
        sscanf(line, "### %63[^\n]", section);
        if (*line != '|')
            fprintf(out, "%.*s\n", (int)(end - line), line);
        else if (line[1] == '-')
            n_rows += put_table(out, s, section);
    }
    fclose(out);
    for (unsigned i = 0; i < s->n; i++)
        n_families += strncmp(s->line[i], "# TYPE ", 7) == 0;
    assert_int_equal(n_rows, n_families);
    return text;
}

static struct health_backup recent_backup(void *user, uint64_t volume)
{
    return (struct health_backup){.state = COVERAGE_RECENT, .has_age = true};
}

TEST(the_reference_has_the_generated_tables)
{
    static char old[1 << 18];
    struct sheet s;
    struct node host = principal_make("host-1", PRINCIPAL_STORAGE, &(struct pki_digest){{9}});
    TEXT_SET(host.host, host.name);
    FILE *f = fopen(REFERENCE, "r");
    assert_non_null(f);
    assert_true(fread(old, 1, sizeof old - 1, f) > 0 && feof(f));
    fclose(f);
    sheet_make(&s, usual, full_frontend);
    struct member_row witness = rig_row(0);
    witness.group++;
    witness.identity = witness.membership.voter[0] =
        member_identity(&witness.identity, 1, POSITION_WITNESS);
    rig_report(0, &witness);
    struct member_row coded = rig_row(0);
    coded.group += 2;
    coded.membership.label.n_data_fragments = STRIPE_BLOCKS;
    rig_report(0, &coded);
    rig_disk(0)->shard[0].witness_growth.known = true;
    book_merge(rig.book, &host);
    rig.in.knows_schedules = true;
    rig.in.backup_of = recent_backup;
    rig.in.schedules =
        json_pack("[{ss ss si si si}]", "volume", "vol7", "state", "failed", "every_seconds", 60,
                  "snapshot_age_seconds", 1, "backup_age_seconds", 2);
    struct mirror_status mirror = {.id = "1",
                                   .site = "",
                                   .order = "",
                                   .order_error = "",
                                   .member = {{.name = "vol7", .is_listed = true}},
                                   .n_members = 1,
                                   .lag_s = 1,
                                   .age_s = -1,
                                   .every_s = 60};
    rig.in.mirrors = (struct mirror_statuses){&mirror, 1};
    sheet_write(&s);
    json_decref(rig.in.schedules);
    char *text = generate_reference(&s, old);
    if (getenv("QBD_UPDATE_DOCS")) {
        f = fopen(REFERENCE, "w");
        assert_true(f && fputs(text, f) >= 0 && fclose(f) == 0);
    } else if (strcmp(text, old) != 0) {
        fail_msg("%s is out of date; run this test with QBD_UPDATE_DOCS=1", REFERENCE);
    }
    free(text);
    free(s.text);
}

ALL_TESTS(WITH(NULL, rig_teardown));
