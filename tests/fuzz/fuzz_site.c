/* SPDX-License-Identifier: Apache-2.0 */
/* What another site sends: its steps to a primary, and its replies to a secondary's round.
 *
 * Each line of the input begins with a word. After `request` follows the JSON of a step for the
 * primary. After the name of a step follows the text that replaces the next reply to that step. The
 * text of `blocks` has one digit for the state of each block. $ stands for the id of the primary's
 * newest snapshot.
 *
 * The round ends, and the primary keeps its data and takes further writes. */
#include <zstd.h>

#include "base/api/mirror_batch.h"
#include "base/util/must.h"
#include "tests/fuzz/fuzz.h"
#include "tests/lib/manager/mirror_steps.h"

#define LINES_MAX 16u
#define ID_MAX_BYTES 40u

static struct line {
    const char *word, *text;
    bool is_used;
} lines[LINES_MAX];
static size_t n_lines;
static char snapshot_id[ID_MAX_BYTES];

/* The caller frees the result. */
static char *fill_in_id(const char *text)
{
    char *filled = must_calloc(strlen(text) + 1, ID_MAX_BYTES), *end = filled;
    for (; *text; text++)
        end = *text == '$' ? stpcpy(end, snapshot_id) : mempcpy(end, text, 1);
    return filled;
}

static char *make_batch(const char *digits, size_t *ret_bytes)
{
    size_t n = strnlen(digits, 64), n_data = 0;
    for (size_t i = 0; i < n; i++)
        n_data += digits[i] - '0' == BATCH_DATA;

    size_t plain_bytes = n_data * BLOCK_SIZE + n, room = ZSTD_compressBound(plain_bytes);
    uint8_t *plain = must_calloc(plain_bytes + 1, 1);
    for (size_t i = 0; i < n; i++)
        plain[n_data * BLOCK_SIZE + i] = (uint8_t)(digits[i] - '0');

    char *frame = must_calloc(room, 1);
    *ret_bytes = ZSTD_compress(frame, room, plain, plain_bytes, 1);
    free(plain);
    return frame;
}

static void replace_reply(const char *step, char **reply, size_t *bytes)
{
    if (strcmp(step, "snapshot") == 0) {
        json_auto_t *made = json_loadb(*reply, *bytes, 0, NULL);
        snprintf(snapshot_id, sizeof snapshot_id, "%s", json_text(json_array_get(made, 0), "id"));
    }

    for (struct line *l = lines; l < lines + n_lines; l++) {
        if (l->is_used || strcmp(l->word, step) != 0)
            continue;

        l->is_used = true;
        free(*reply);
        if (strcmp(step, "blocks") == 0) {
            *reply = make_batch(l->text, bytes);
        } else {
            *reply = fill_in_id(l->text);
            *bytes = strlen(*reply);
        }
        return;
    }
}

static void send_requests(void)
{
    for (const struct line *l = lines; l < lines + n_lines; l++) {
        char *text = fill_in_id(l->text);
        json_auto_t *step = json_loads(text, JSON_REJECT_DUPLICATES, NULL);
        free(text);

        if (strcmp(l->word, "request") == 0 && json_is_object(step))
            MUST(send_as_site(A, step)->status != 500);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *input = memcpy(must_calloc(size + 1, 1), data, size), *rest = input;
    for (n_lines = 0; rest && n_lines < LINES_MAX; n_lines++) {
        char *text = strsep(&rest, "\n");
        const char *word = strsep(&text, " ");
        lines[n_lines] = (struct line){word, text ? text : "", false};
    }

    mirror_setup(NULL);
    snprintf(snapshot_id, sizeof snapshot_id, "%s", newest(A, "id"));
    write_both(A, 1);
    run_faults.edit_reply = replace_reply;
    run_at(B);
    send_requests();

    expect_image(A, "", last_written[A]);
    write_both(A, 2);
    mirror_teardown(NULL);
    free(input);
    return 0;
}
