/* SPDX-License-Identifier: Apache-2.0 */
/* See load.h. */
#include "manager/history/load.h"

#include "manager/catalog/record.h"

void load_take(struct load_history *h, const struct inventory *inv, uint64_t now_ns,
               uint64_t wall_clock_s)
{
    double *sum = h->open.sum;
    for (uint32_t i = 0; i < inv->frontends.n; i++) {
        const struct inventory_node *n = inv->frontends.at[i];
        if (!n->up)
            continue;
        sum[LOAD_READS] += n->reads.per_s;
        sum[LOAD_WRITES] += n->writes.per_s;
        sum[LOAD_READ_BYTES] += n->read_bytes.per_s;
        sum[LOAD_WRITTEN_BYTES] += n->written_bytes.per_s;
        sum[LOAD_READ_US] += n->read_us.per_s;
        sum[LOAD_WRITE_US] += n->write_us.per_s;
    }

    for (uint32_t i = 0; i < inv->disks.n; i++)
        for (uint32_t k = 0; inv->disks.at[i]->up && k < inv->disks.at[i]->n_shards; k++)
            sum[LOAD_RESYNC_BYTES] += inv->disks.at[i]->shard[k].resync.per_s;

    h->open.n_readings++;
    if (h->n > 0 && now_ns < h->closed_ns + LOAD_INTERVAL_S * NS_PER_S)
        return;

    /* The interval is over, so the open sample goes into the ring. */
    h->open.time_s = wall_clock_s;
    h->ring[h->n++ % LOAD_SAMPLES] = h->open;
    h->open = (struct load_sample){0};
    h->closed_ns = now_ns;
}

/* A daemon may report any counter, and JSON has no larger integer. */
static json_t *mean(double sum, double n)
{
    if (n <= 0)
        return json_null();
    return json_integer(sum / n < 1e18 ? (json_int_t)(sum / n + 0.5) : INT64_MAX);
}

json_t *load_describe(const struct load_history *h)
{
    json_t *samples = json_array();
    for (uint64_t i = h->n - min_u64(h->n, LOAD_SAMPLES); i < h->n; i++) {
        const struct load_sample *s = &h->ring[i % LOAD_SAMPLES];
        const double *sum = s->sum, n = s->n_readings;
        json_array_append_new(
            samples,
            json_pack("{so so so so so so so so}", "time", record_show_time(s->time_s), "read_iops",
                      mean(sum[LOAD_READS], n), "write_iops", mean(sum[LOAD_WRITES], n),
                      "read_bytes_per_second", mean(sum[LOAD_READ_BYTES], n),
                      "write_bytes_per_second", mean(sum[LOAD_WRITTEN_BYTES], n),
                      "resync_bytes_per_second", mean(sum[LOAD_RESYNC_BYTES], n), "read_latency_us",
                      mean(sum[LOAD_READ_US], sum[LOAD_READS]), "write_latency_us",
                      mean(sum[LOAD_WRITE_US], sum[LOAD_WRITES])));
    }
    return samples;
}
