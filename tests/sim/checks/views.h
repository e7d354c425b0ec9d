/* SPDX-License-Identifier: Apache-2.0 */
/* The checks of a volume's members at the end of a run with snapshots. A view is the volume itself
 * or one of its snapshots. */
#ifndef QBD_TESTS_SIM_CHECKS_VIEWS_H
#define QBD_TESTS_SIM_CHECKS_VIEWS_H

#include "tests/sim/checks/model.h"

/* Returns true if all running voters are complete and have applied the whole log. */
bool views_are_level(const struct model *m);
/* Runs the world while it reads every version of every block at every voter, which also makes the
 * voters repair their damage. It fails the run if a view differs from the model. */
void views_read_all(const struct model *m);
/* Returns NULL if the voters' durable checkpoint headers keep nothing that no view needs, and
 * otherwise a description of what they keep. */
const char *views_find_garbage(const struct model *m);
/* Returns false if a witness has a region of the group, or a coded member has a region of temporary
 * fragments, although all voters are running. */
bool views_witness_is_empty(const struct model *m);

#endif
