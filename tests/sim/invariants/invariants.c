/* SPDX-License-Identifier: Apache-2.0 */
/* See invariants.h. */
#include "tests/sim/invariants/invariants.h"

#include <stdio.h>

#include "replica/store/store_internal.h"
#include "tests/sim/invariants/inspection.h"

/* The thorough checks visit this many elements for each step on average. Their share of a run's
 * time therefore does not grow with the data. */
#define COST_PER_STEP 16u

void inspection_fail(struct inspection *in, const char *function, const char *condition)
{
    static char text[320];
    if (in->broken)
        return;

    snprintf(text, sizeof text, "a broken invariant in %s(): %s", function, condition);
    in->broken = text;
}

static struct inspection begin(const uint64_t *steps)
{
    return (struct inspection){.is_thorough = *steps == 0};
}

/* The more a thorough check has cost, the later the next one follows. */
static const char *end(const struct inspection *in, uint64_t *steps)
{
    *steps = in->is_thorough ? in->cost / COST_PER_STEP : *steps - 1;
    return in->broken;
}

const char *invariants_of_store(struct invariants *all, const struct store *s)
{
    /* Replay is still building the state, or a fatal error has interrupted a change of it. */
    if (!s->env.ready || s->env.dead)
        return NULL;

    struct inspection in = begin(&all->store_steps);
    inspect_store(&in, s);
    return end(&in, &all->store_steps);
}

const char *invariants_of_service(struct invariants *all, const struct service *s)
{
    struct inspection in = begin(&all->frontend_steps);
    inspect_service(&in, s);
    return end(&in, &all->frontend_steps);
}

const char *invariants_of_volume(struct invariants *all, const struct volume *v)
{
    struct inspection in = begin(&all->frontend_steps);
    inspect_volume(&in, v);
    return end(&in, &all->frontend_steps);
}
