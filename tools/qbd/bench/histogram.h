/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A log-linear histogram of durations. Each power of two is divided into HISTOGRAM_STEPS equal
 * buckets, so the relative error of a value is at most 1/HISTOGRAM_STEPS. It covers nanoseconds to
 * hours with little memory and a few instructions per value.
 *
 * Invariants:
 * - The counts of the buckets add up to n.
 * - min, max and sum are exact.
 */
#ifndef QBD_TOOLS_QBD_BENCH_HISTOGRAM_H
#define QBD_TOOLS_QBD_BENCH_HISTOGRAM_H

#include "base/util/types.h"

#define HISTOGRAM_STEPS 64u /* a resolution of 1.6 % */
/* 2^44 ns is almost five hours. Longer durations count in the last bucket. */
#define HISTOGRAM_BITS_MAX 44u
#define HISTOGRAM_BUCKETS (2 * HISTOGRAM_STEPS + (HISTOGRAM_BITS_MAX - 7) * HISTOGRAM_STEPS)

struct histogram {
    uint64_t n, sum, min, max; /* min and max are 0 if n is 0 */
    uint64_t bucket[HISTOGRAM_BUCKETS];
};

/* These return the bucket of a value, and the smallest and largest value of a bucket. */
uint32_t histogram_bucket(uint64_t value);
uint64_t histogram_bucket_first(uint32_t bucket);
uint64_t histogram_bucket_last(uint32_t bucket);

void histogram_add(struct histogram *h, uint64_t value);
/*
 * Returns the value that `percent` (0 to 100) of all values do not exceed. It is rounded up to the
 * end of its bucket, but not beyond max. Returns 0 for an empty histogram.
 */
uint64_t histogram_percentile(const struct histogram *h, double percent);
double histogram_mean(const struct histogram *h);
/*
 * Counts the values that are at least `from` and less than `to`. Both limits should be the first
 * value of a bucket, because a bucket counts as a whole if its first value is in the range.
 */
uint64_t histogram_between(const struct histogram *h, uint64_t from, uint64_t to);

#endif
