/* SPDX-License-Identifier: Apache-2.0 */
/* See findings.h. */
#include "base/rpc/findings.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/util/must.h"

struct findings {
    pthread_mutex_t mutex;
    json_t *json;
};

struct findings *findings_new(void)
{
    struct findings *f = must_calloc(1, sizeof *f);
    pthread_mutex_init(&f->mutex, NULL);
    f->json = json_object();
    return f;
}

void findings_free(struct findings *f)
{
    pthread_mutex_destroy(&f->mutex);
    json_decref(f->json);
    free(f);
}

void findings_set(struct findings *f, const char *key, json_t *value)
{
    pthread_mutex_lock(&f->mutex);
    if (value)
        json_object_set_new(f->json, key, value);
    else
        json_object_del(f->json, key);
    pthread_mutex_unlock(&f->mutex);
}

json_t *findings_copy(struct findings *f)
{
    pthread_mutex_lock(&f->mutex);
    json_t *copy = json_deep_copy(f->json);
    pthread_mutex_unlock(&f->mutex);
    return copy;
}
