/* SPDX-License-Identifier: Apache-2.0 */
/* The catalog on an export in memory. */
#include "tests/lib/manager/catalog_rig.h"

static char *block(size_t i)
{
    return (char *)t.volume.bytes + i * BLOCK_SIZE;
}

static int set_rack(const char *host, const char *rack)
{
    return catalog_update(t.catalog, "host", host, json_pack("{ss?}", "rack", rack));
}

TEST(unknown_contents_are_kept)
{
    memcpy(block(0), "garbage", 7);
    snprintf(block(1), BLOCK_SIZE, "{\"kind\":\"host\",\"key\":\"a\",\"rack\":\"r\",\"later\":7}");
    reload();
    assert_int_equal(t.n_invalid, 1);
    assert_int_equal(set_rack("a", NULL), 0);
    assert_int_equal(set_rack("b", "r2"), 0);
    assert_int_equal(set_rack("c", "r3"), 0);
    catalog_delete(t.catalog, "host", "b");
    reload();
    assert_string_equal(block(0), "garbage");
    assert_string_equal(block(1), "{\"kind\":\"host\",\"key\":\"a\",\"later\":7}");
    assert_null(catalog_get(t.catalog, "host", "b"));
    assert_string_equal(json_text(catalog_get(t.catalog, "host", "c"), "rack"), "r3");
}

TEST(changes_become_durable_in_order)
{
    int first = 1, second = 1;
    t.volume.mode = MEMORY_HOLD;
    assert_int_equal(set_rack("a", "r1"), 0);
    catalog_sync(t.catalog, store_result, &first);
    assert_int_equal(set_rack("b", "r2"), 0);
    catalog_sync(t.catalog, store_result, &second);
    settle();
    assert_true(t.volume.n_held == 1 && first == 1 && !catalog_is_durable(t.catalog, "host", "a"));
    memory_export_complete(&t.volume, 0);
    settle();
    assert_true(first == 0 && catalog_is_durable(t.catalog, "host", "a"));

    t.volume.fail = EIO;
    memory_export_complete(&t.volume, 0);
    settle();
    assert_true(t.error == -EIO && second == 1);
    catalog_close(t.catalog);
    assert_true(second == -ESHUTDOWN && !catalog_is_durable(t.catalog, "host", "b"));
}

TEST(a_full_catalog_still_changes_its_records)
{
    char long_name[BLOCK_SIZE] = "";
    memset(long_name, 'x', sizeof long_name - 1);
    for (uint32_t i = 0; i < CATALOG_BLOCKS; i++)
        assert_int_equal(set_rack(group_key(i).text, "r"), 0);
    assert_int_equal(set_rack("more", "r"), -ENOSPC);
    assert_int_equal(set_rack("5", "other"), 0);
    assert_int_equal(set_rack("5", long_name), -EMSGSIZE);
    assert_string_equal(json_text(catalog_get(t.catalog, "host", "5"), "rack"), "other");
    catalog_delete(t.catalog, "host", "5");
    assert_int_equal(set_rack("more", "r"), 0);
    reload();
    assert_int_equal(json_object_size(catalog_all(t.catalog, "host")), CATALOG_BLOCKS);
}

EACH_TEST(WITH(rig_set_up, rig_tear_down));
