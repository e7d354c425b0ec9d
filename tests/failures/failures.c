/* SPDX-License-Identifier: Apache-2.0 */
/* The single failures. Most of them hit d2 or its host, because d2 has a copy in every layout. */
#include "tests/failures/table.h"

#define for_each_file(f) for (struct sim_disk *f = NULL; (f = sim_dir_next(d2()->dir, f));)

static struct machine *d2(void)
{
    return daemon_named("d2")->machine;
}

static bool status_has(const char *text)
{
    return probe_holds((struct probe){"/v1/status", text});
}

/* ---- a host is down ---- */

static void stop_h2(void)
{
    power_off("h2");
}

static void start_h2(void)
{
    start("h2");
}

static void stop_h3(void)
{
    power_off("h3");
}

static void start_h3(void)
{
    start("h3");
}

static bool host_is_down(void)
{
    return status_has("'host_down'");
}

/* ---- a disk is full: its file system has no room, and another volume takes the rest ---- */

/* The maintenance keeps the manager from moving db away before the command. */
static void fill_disk(void)
{
    operator_must("PATCH /v1/hosts/h2 {'maintenance':true,'force':true}");
    sim_dir_set_capacity(d2()->dir, sim_dir_used(d2()->dir));
    connect_client("fe2", "filler");
    for (unsigned i = 0; write_bytes(0, DB_MIB * SIM_MIB) == 0; i++)
        ask("POST /v1/volumes/%s/snapshots {'name':'s%u','force':true}", operator_expand("$filler"),
            i);
    disconnect_client();
}

static void end_maintenance(void)
{
    operator_must("PATCH /v1/hosts/h2 {'maintenance':false}");
}

static bool disk_is_full(void)
{
    return status_has("'disk_full'");
}

static void make_room(void)
{
    cluster_reset_room(d2());
}

/* ---- a disk is declared lost; no disk can replace it, unless the command has added one ---- */

static void lose_disk(void)
{
    power_off("d2");
    pass_s(5);
    ask("POST /v1/disks/d2/lost {}"); /* operator_must() would replace $id. */
}

static bool disk_is_lost(void)
{
    return probe_holds((struct probe){"/v1/disks/d2", "'state':'lost'"});
}

/* The volumes with one copy need this very disk. */
static void find_disk(void)
{
    operator_must("DELETE /v1/disks/d2/lost");
    start("d2");
}

/* ---- all disks are nearly full: they report further data, and keep their free space ---- */

static unsigned reported_percent;
static bool only_spare_is_full;

static void report_more_data(struct msg *m)
{
    struct shard_summary *s = (struct shard_summary *)&m->u.inventory_reply->shard;
    uint64_t free_bytes = s->capacity_bytes - s->used_bytes;
    uint64_t more = minus_u64(free_bytes * 100 / (100 - reported_percent), s->capacity_bytes);
    s->capacity_bytes += more;
    s->limit_bytes += more;
    s->used_bytes += more;
}

static void report_more_data_with_spare(struct msg *m)
{
    if (!only_spare_is_full)
        report_more_data(m);
}

/* A spare disk is the first to fill and the last to get room, so that no volume moves to it. */
static void fill_all_disks(unsigned percent)
{
    reported_percent = percent;
    tamper("d4", NULL, MSG_INVENTORY_REPLY, report_more_data);
    pass_s(2);
    tamper("d1 d2 d3", NULL, MSG_INVENTORY_REPLY, report_more_data_with_spare);
    pass_s(2);
}

static void empty_all_disks(void)
{
    only_spare_is_full = true;
    pass_s(2);
    release_messages();
}

static void fill_to_88(void)
{
    fill_all_disks(88);
}

static void fill_to_95(void)
{
    fill_all_disks(95);
}

static bool disks_are_nearly_full(void)
{
    return status_has(reported_percent == 88 ? ": 88 % of" : ": 95 % of");
}

/* ---- a disk hangs ---- */

static void hang_disk(void)
{
    const struct sim_range hour = {3600 * NS_PER_S, 3600 * NS_PER_S};
    for_each_file(f) {
        sim_disk_timing(f)->read_ns = sim_disk_timing(f)->write_ns = hour;
    }
}

static bool disk_hangs(void)
{
    return status_has("'disk_hung'");
}

static void reset_disk(void)
{
    power_off("d2");
    for_each_file(f) {
        sim_disk_timing(f)->read_ns = sim_config(cluster->world)->read_ns;
        sim_disk_timing(f)->write_ns = sim_config(cluster->world)->write_ns;
    }
    start("d2");
}

/* ---- a disk is damaged, and no daemon has noticed that yet ---- */

static unsigned count_damaged(bool damages)
{
    unsigned n = 0;
    for_each_file(f) {
        for (uint64_t at = 0; strstr(sim_disk_name(f), "extents") && at < sim_disk_size(f);
             at += BLOCK_SIZE) {
            if (!data_is_victim(sim_disk_page(f, at, false)))
                continue;
            if (damages)
                sim_disk_flip(f, at + BLOCK_SIZE - 1, 0);
            n += sim_disk_page(f, at, false)[BLOCK_SIZE - 1];
        }
    }
    return n;
}

static void damage_disk(void)
{
    count_damaged(true);
}

static bool disk_is_damaged(void)
{
    return count_damaged(false) >= (cell.layout->n_copies > 1 ? 2 * DB_MIB : 1);
}

static void repair_disk(void)
{
    scrub("d2");
}

/* ---- a disk resyncs: for db if that can be written without d2, and else for its neighbor ---- */

static void begin_resync(void)
{
    operator_must("PATCH /v1/settings {'resync-floor':'1M','resync-ceiling':'1M'}");
    power_off("d2");
    data_write_bulk(cell.layout->n_copies > 1 && !cell.command->closes_db ? "db" : "neighbor");
    pass_s(3);
    start("d2");
}

static bool disk_resyncs(void)
{
    return json_array_size(operator_must("GET /v1/volumes?resyncing")) > 0;
}

static void hasten_resync(void)
{
    operator_must("PATCH /v1/settings {'resync-floor':'100M','resync-ceiling':'100M'}");
}

/* ---- the link between the leader's host and the holder's host is cut ---- */

static void cut_link(void)
{
    cut("h1", "h2");
}

static bool link_is_cut(void)
{
    return status_has("'path_broken'");
}

/* ---- the leader dies during the command ---- */

static void stop_leader(void)
{
    sim_run_for(cluster->world, NS_PER_MS / 10); /* Its messages leave. */
    power_off("m1");
}

static bool leader_has_changed(void)
{
    return probe_holds((struct probe){"/v1/catalog", "!'leader':'m1'"});
}

static void start_m1(void)
{
    start("m1");
}

const struct failure failures[] = {
    {"host-down", stop_h2, host_is_down, start_h2, .stops_d2 = true},
    {"third-host-down", stop_h3, host_is_down, start_h3}, /* With two copies, it has the witness. */
    {"disk-full", fill_disk, disk_is_full, make_room, end_maintenance, .fills_d2 = true,
     .is_like_absence = true},
    /* The failure itself has the effect of three commands. Under maintenance, d2 could not get back
     * a member that it has lost. */
    {"disk-lost", lose_disk, disk_is_lost, find_disk, .stops_d2 = true, .is_like_absence = true,
     .excludes = "move drain lost maintenance"},
    {"all-at-88", fill_to_88, disks_are_nearly_full, empty_all_disks},
    {"all-at-95", fill_to_95, disks_are_nearly_full, empty_all_disks},
    {"disk-hung", hang_disk, disk_hangs, reset_disk, .stops_d2 = true},
    {"disk-damaged", damage_disk, disk_is_damaged, repair_disk, .damages_d2 = true},
    {"disk-resyncing", begin_resync, disk_resyncs, hasten_resync},
    {"link-cut", cut_link, link_is_cut, repair_network, .frontend = "fe3"},
    {"leader-change", stop_leader, leader_has_changed, start_m1, .interrupts = true},
    {0},
};
