/* SPDX-License-Identifier: Apache-2.0 */
/* Follows the logs of the further volumes, which are mostly clones.
 *
 * Consensus is checked on the first volume alone. Here a slot counts as chosen as soon as a member
 * has committed it, and its value is the proposed entry that the member's log names. */
#include <stdlib.h>

#include "base/io/error.h"
#include "replica/group/group.h"
#include "tests/sim/checks/internal.h"

/* An entry that was proposed for a slot that is not chosen yet. */
struct ck_proposal {
    struct ck_proposal *next;
    uint64_t group;
    struct log_pos at;
    uint8_t data[];
};

static struct ck_proposal *find_proposal(const struct checks *ck, uint64_t group,
                                         const struct log_pos *at)
{
    struct ck_proposal *p = ck->proposals;
    while (p && (p->group != group || p->at.slot != at->slot || !ballot_equal(&p->at.e, &at->e)))
        p = p->next;
    return p;
}

void ck_further_proposed(struct checks *ck, const struct model *m, const struct ck_entry *e)
{
    struct log_pos at = {e->f.slot, e->e};
    if (at.slot <= m->chosen || find_proposal(ck, m->group, &at))
        return;
    struct ck_proposal *p = calloc_must(1, sizeof *p + e->bytes);
    *p = (struct ck_proposal){.next = ck->proposals, .group = m->group, .at = at};
    memcpy(p->data, e->data, e->bytes);
    ck->proposals = p;
    ck_note_crcs(ck, e);
}

static void forget_proposals(struct checks *ck, const struct model *m)
{
    for (struct ck_proposal **link = &ck->proposals, *p; (p = *link);) {
        if (!m || (p->group == m->group && p->at.slot <= m->chosen)) {
            *link = p->next;
            free(p);
        } else {
            link = &p->next;
        }
    }
}

static void follow(struct checks *ck, struct model *m, const struct machine *n)
{
    const struct replica_group *g = replica_find_group(n->replica, m->group);
    if (!g || g->acceptor.commit <= m->chosen)
        return;
    while (m->chosen < g->acceptor.commit && !ck->cluster->broken) {
        struct log_pos at = {.slot = m->chosen + 1};
        const struct ck_proposal *p = paxos_log_at(&g->acceptor.log, at.slot, &at.e)
                                          ? find_proposal(ck, m->group, &at)
                                          : NULL;
        if (!p) {
            CK_FAIL(ck, "%s commits slot %llu of %s, whose value was never proposed", n->host,
                    LLU(at.slot), m->membership.label.name);
            return;
        }
        ck_may_use_reserve(ck, m, p->data);
        model_apply(m, p->data);
    }
    forget_proposals(ck, m);
}

void ck_further_follow(struct checks *ck, const struct machine *n)
{
    for (unsigned i = 1; i < ck->models.n && n->ready; i++)
        follow(ck, ck->models.volume[i], n);
}

void ck_further_free(struct checks *ck)
{
    forget_proposals(ck, NULL);
}
