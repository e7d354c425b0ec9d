/* SPDX-License-Identifier: Apache-2.0 */
/* The time of day of a schedule: "HH:MM" in UTC, or "HH:MM ZONE" in a zone of the system's time
 * zone database, such as "02:00 Europe/Berlin". */
#ifndef QBD_MANAGER_SCHEDULE_TIME_OF_DAY_H
#define QBD_MANAGER_SCHEDULE_TIME_OF_DAY_H

#include <stdbool.h>
#include <stdint.h>

#define DAY_S 86400u

/* It checks only the form of the text, and not whether the zone exists. */
bool time_of_day_is_valid(const char *at);
/* Returns the name of the zone, or "". */
const char *time_of_day_zone(const char *at);
bool time_of_day_knows_zone(const char *zone);
/* Returns the last time up to latest_s at which the clock shows this time of day, plus a multiple
 * of period_s, which divides a day. If the text is not valid, it returns latest_s. */
uint64_t time_of_day_align(const char *at, uint64_t period_s, uint64_t latest_s);

/* A program with threads calls it before it starts them. */
void time_of_day_init(void);

#endif
