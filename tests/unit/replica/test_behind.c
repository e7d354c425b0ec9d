/* SPDX-License-Identifier: Apache-2.0 */
/* A replica that is behind gets the missing entries or blocks from its peers. */
#include "tests/lib/manager/cluster_rig.h"

EACH_TEST(WITH(rig_setup, rig_teardown));

TEST(a_resync_takes_a_damaged_block_from_the_other_source)
{
    power_off("d3");
    write_until_logs_wrap("db");
    write_data(0, 64 * SIM_KIB);
    corrupt("d1", 0);
    corrupt("d2", BLOCK_SIZE);
    start("d3");
    await_message(hold("d1 d2", "d3", MSG_BLOCKS_REPLY));
    release_messages();
    pass_s(20);
    power_off("d1");
    drop("d2", "fe1", MSG_DATA);
    expect_data("db");
}
