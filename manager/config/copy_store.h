/* SPDX-License-Identifier: Apache-2.0 */
/* The place of a manager's copy of the configuration (keeper.h). The simulator has its own. */
#ifndef QBD_MANAGER_CONFIG_COPY_STORE_H
#define QBD_MANAGER_CONFIG_COPY_STORE_H

struct copy_store {
    /* The text that was stored when the process began, or NULL. The store owns it. */
    const char *found;
    /* Replaces the stored text soon, atomically and durably. It copies the text, does not block,
     * and tries again after a failure. */
    void (*put)(struct copy_store *store, const char *text);
};

#endif
