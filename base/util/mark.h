/* SPDX-License-Identifier: Apache-2.0 */
/* Coverage marks count how often a rare branch is taken. The simulator runs the shipped object
 * code, so the shipped programs contain the marks too. Each costs one increment, and only the
 * simulator reads the counts.
 *
 *     MARK("wal: wrapped");
 *
 * Invariants:
 * - Marks with the same name count as one mark.
 * - A mark reads no program state and affects no decision.
 * - A mark needs no external symbol, so the consensus core may use marks. */
#ifndef QBD_BASE_UTIL_MARK_H
#define QBD_BASE_UTIL_MARK_H

#include <stddef.h>
#include <stdint.h>

struct mark {
    const char *name;
    uint64_t count;
} __attribute__((aligned(16)));

/* Several threads may pass a mark at once. At worst, an increment is lost. */
#define MARK(text)                                                                            \
    do {                                                                                      \
        static struct mark mark_here __attribute__((section("qbd_marks"), used)) = {text, 0}; \
        __atomic_store_n(&mark_here.count,                                                    \
                         __atomic_load_n(&mark_here.count, __ATOMIC_RELAXED) + 1,             \
                         __ATOMIC_RELAXED);                                                   \
    } while (0)

#define MARK_IF(condition, text) \
    do {                         \
        if (condition)           \
            MARK(text);          \
    } while (0)

/* Return the array of all marks in the program, in no particular order, and its length. */
struct mark *mark_first(void);
size_t mark_count(void);

#endif
