/* SPDX-License-Identifier: Apache-2.0 */
/* Hourly samples of the used space, and the forecast that follows from them (docs/guide/space.md).
 *
 * The samples of one day are one record of the catalog. Its key is the number of the day since
 * 1970, and its member for an hour is [time_s, used_bytes, capacity_bytes]. */
#ifndef QBD_MANAGER_HISTORY_CAPACITY_H
#define QBD_MANAGER_HISTORY_CAPACITY_H

#include "manager/catalog/catalog.h"

#define CAPACITY_KIND "capacity"
#define CAPACITY_DAYS 30u
/* The forecast is a straight line through the samples of this many days. */
#define FORECAST_DAYS 7u
/* It needs this many hours of samples, because it would take the import of an image for a trend. */
#define FORECAST_HOURS_MIN 6u

struct capacity_sample {
    uint64_t time_s; /* Since 1970. */
    uint64_t used_bytes, capacity_bytes;
};

/* Stores the sample, unless its hour has one. */
void capacity_store(struct catalog *c, const struct capacity_sample *now);
/* Returns {samples: [{time, used_bytes, capacity_bytes}], growth_bytes_per_day, full_at}. `now` is
 * the last sample, unless its capacity is 0, which means unknown. The growth is null without enough
 * samples. full_at is null unless the space will run out within ten years. */
json_t *capacity_describe(const struct catalog *c, const struct capacity_sample *now);

#endif
