/* SPDX-License-Identifier: Apache-2.0 */
/* See catalog_rig.h. */
#include "tests/lib/manager/catalog_rig.h"

#include "base/log/log.h"

struct catalog_rig t;

static void on_loaded(void *user, uint32_t n_invalid)
{
    t.n_invalid = (int)n_invalid;
}

void store_result(void *user, int err)
{
    *(int *)user = err;
}

void settle(void)
{
    sim_run_for(t.world, 10 * NS_PER_S);
}

void reload(void)
{
    struct catalog_callbacks cb = {on_loaded, store_result, &t.error};
    settle();
    catalog_free(t.catalog);
    t.n_invalid = -1;
    t.catalog = catalog_open(t.reactor, &t.volume.x, &cb);
    settle();
    assert_true(t.n_invalid >= 0);
}

int rig_set_up(void **state)
{
    memset(&t, 0, sizeof t);
    log_open("rig", LOG_ERROR);
    t.world = sim_world_new(1);
    t.reactor = sim_reactor_io(sim_reactor_new(t.world, "manager", 16 << 20));
    memory_export_init(&t.volume, t.reactor, CATALOG_NAME, (uint64_t)CATALOG_BLOCKS * BLOCK_SIZE);
    reload();
    return 0;
}

int rig_tear_down(void **state)
{
    catalog_free(t.catalog);
    memory_export_free(&t.volume);
    sim_world_free(t.world);
    return 0;
}
