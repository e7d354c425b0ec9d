/* SPDX-License-Identifier: Apache-2.0 */
/* See encryption.h. */
#include "manager/schedule/encryption.h"

#include "base/api/remedy.h"

#include "manager/jobs/launcher.h"
#include "manager/schedule/template.h"

/* Returns true if a schedule or a template already uses the target without a key. */
static bool was_chosen_before(const struct catalog *c, const char *target)
{
    const char *key;
    json_t *record;
    json_object_foreach(catalog_all(c, SCHEDULE_KIND), key, record) {
        struct schedule s = schedule_decode(record);
        if (strcmp(s.target, target) == 0 && !*s.key_file)
            return true;
    }

    json_object_foreach(catalog_all(c, TEMPLATE_KIND), key, record) {
        const json_t *request = template_record_decode(record).request;
        if (json_text_is(request, "target", target) && !*json_text(request, "key_file"))
            return true;
    }
    return false;
}

enum encryption_choice encryption_take_choice(const struct catalog *c, json_t *request,
                                              bool has_backups, struct why *why)
{
    const char *target = json_text(request, "target");
    const json_t *member = json_object_get(request, "no_encryption");
    bool has_key = json_object_get(request, "key_file"), declines = json_is_true(member);

    bool is_valid = !member || json_is_false(member) || (declines && *target && !has_key);
    json_object_del(request, "no_encryption");
    if (!is_valid) {
        why_set(why, "no_encryption must be true or false, needs a target, and excludes key_file");
        return ENCRYPTION_INVALID;
    }

    if (has_key || declines || !launcher_target_is_s3(target))
        return ENCRYPTION_CHOSEN;
    if (has_backups || was_chosen_before(c, target))
        return ENCRYPTION_CHOSEN;

    why_set(why,
            "this cluster has not used %.500s yet, so choose whether its backups are "
            "encrypted: " DO_GIVE_KEY ", or " DO_SKIP_ENCRYPTION,
            target);
    return ENCRYPTION_NOT_CHOSEN;
}
