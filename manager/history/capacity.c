/* SPDX-License-Identifier: Apache-2.0 */
/* See capacity.h. */
#include "manager/history/capacity.h"

#include <math.h>
#include <stdlib.h>

#include "manager/catalog/record.h"

#define HOUR_S UINT64_C(3600)
#define DAY_S (24 * HOUR_S)
#define HORIZON_DAYS 3653

/* A clock that was wrong for a moment costs one day of the history, and not all of it. */
static void drop_farthest_day(struct catalog *c, uint64_t today)
{
    const char *key, *farthest = NULL;
    json_t *record, *all = catalog_all(c, CAPACITY_KIND);
    uint64_t most = 0;
    json_object_foreach(all, key, record) {
        uint64_t day = group_key_parse(key), distance = max_u64(day, today) - min_u64(day, today);
        if (distance > most) {
            most = distance;
            farthest = key;
        }
    }

    if (farthest)
        catalog_delete(c, CAPACITY_KIND, farthest);
}

void capacity_store(struct catalog *c, const struct capacity_sample *now)
{
    struct group_key day = group_key(now->time_s / DAY_S);
    struct group_key hour = group_key(now->time_s % DAY_S / HOUR_S);
    if (json_object_get(catalog_get(c, CAPACITY_KIND, day.text), hour.text))
        return;

    json_t *sample = json_pack("{s[III]}", hour.text, (json_int_t)now->time_s,
                               (json_int_t)now->used_bytes, (json_int_t)now->capacity_bytes);
    /* A full catalog leaves a gap in the samples, which the forecast tolerates. */
    if (catalog_update(c, CAPACITY_KIND, day.text, sample) == 0 &&
        json_object_size(catalog_all(c, CAPACITY_KIND)) > CAPACITY_DAYS)
        drop_farthest_day(c, now->time_s / DAY_S);
}

/* The sums for a least-squares line. x is in days before now, and y is in bytes. */
struct line {
    double n, x, y, xx, xy;
    double first_y; /* It is taken from each y, so that large values do not hide a small change. */
    uint64_t span_s;
};

static void take_sample(json_t *samples, struct line *l, const struct capacity_sample *s,
                        uint64_t now_s)
{
    uint64_t age_s = now_s - s->time_s;
    json_array_append_new(samples, json_pack("{so sI sI}", "time", record_show_time(s->time_s),
                                             "used_bytes", (json_int_t)s->used_bytes,
                                             "capacity_bytes", (json_int_t)s->capacity_bytes));

    if (age_s > FORECAST_DAYS * DAY_S)
        return;
    if (l->n == 0)
        *l = (struct line){.first_y = (double)s->used_bytes, .span_s = age_s};

    double x = -(double)age_s / DAY_S, y = (double)s->used_bytes - l->first_y;
    l->n++;
    l->x += x;
    l->y += y;
    l->xx += x * x;
    l->xy += x * y;
}

static void take_day(json_t *samples, struct line *l, const json_t *record, uint64_t day,
                     uint64_t now_s)
{
    for (uint64_t hour = 0; record && hour < DAY_S / HOUR_S; hour++) {
        json_int_t time_s, used, capacity;
        if (json_unpack(json_object_get(record, group_key(hour).text), "[III]", &time_s, &used,
                        &capacity) != 0)
            continue;

        /* A wrong clock may have stored a sample that is now in the future. */
        bool is_in_its_hour = (uint64_t)time_s / HOUR_S == day * 24 + hour;
        if (is_in_its_hour && (uint64_t)time_s < now_s && used >= 0)
            take_sample(
                samples, l,
                &(struct capacity_sample){(uint64_t)time_s, (uint64_t)used, (uint64_t)capacity},
                now_s);
    }
}

json_t *capacity_describe(const struct catalog *c, const struct capacity_sample *now)
{
    json_t *samples = json_array(), *growth = NULL, *full_at = NULL;
    struct line l = {0};
    uint64_t today = now->time_s / DAY_S;
    for (uint64_t day = today - min_u64(today, CAPACITY_DAYS - 1); day <= today; day++)
        take_day(samples, &l, catalog_get(c, CAPACITY_KIND, group_key(day).text), day, now->time_s);

    if (now->capacity_bytes)
        take_sample(samples, &l, now, now->time_s);
    if (l.n > FORECAST_HOURS_MIN && l.span_s >= FORECAST_HOURS_MIN * HOUR_S) {
        /* The growth is the slope of the least-squares line. */
        double per_day = round((l.n * l.xy - l.x * l.y) / (l.n * l.xx - l.x * l.x));
        double room = (double)(now->capacity_bytes - min_u64(now->capacity_bytes, now->used_bytes));
        growth = fabs(per_day) < 1e18 ? json_integer((json_int_t)per_day) : NULL;
        if (now->capacity_bytes && room < per_day * HORIZON_DAYS)
            full_at = record_show_time(now->time_s + (uint64_t)(room / per_day * DAY_S));
    }

    return json_pack("{so so? so?}", "samples", samples, "growth_bytes_per_day", growth, "full_at",
                     full_at);
}
