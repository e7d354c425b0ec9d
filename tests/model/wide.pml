/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A volume of several groups. The rule numbers are those of docs/internals/wide.md. Group 0 is the
 * lead group, and the `version` of a label is its change number.
 *
 * Each group is a correct log, which tests/model/qbd.pml checks. An entry gets a slot, is chosen
 * and is learned in three steps. It can be chosen until another session starts in its group.
 * Sessions take group 0 in the order of their numbers. A crash needs no step, because any session
 * may stop for ever. Unless LEASES is set, no clock works and an old holder never notices its end.
 *
 * `run` sets the bounds: G groups, H sessions, W writes, S snapshots, and the numbers of CLOSES,
 * BALLOTS, DELETES, TOKENS, ROLLBACKS, GROWS and RECOVERS. WRONG selects a wrong rule.
 */
#define no_confirmation 1
#define confirm_before_start 2
#define confirm_only_once 3
#define renew_without_lease 4
#define slot_without_lease 5
#define token_without_barrier 6
#define writes_never_wait 7
#define wait_begins_at_commit 8
#define successor_skips_wait 9
#define follow_uncommitted 10
#define settle_open_groups 11
#define settle_keeps_old_marks 12
#define rollback_ends_early 13
#define rollback_skips_new_group 14
#define drop_unlisted 15
#define retake_settled 16
#define recover_keeps_token 17
#define recover_keeps_pending 18
#define snapshot_before_open_all 19
#define repeat_fenced_write 20
#define IS(x) (WRONG == x)

#define BIT(gi) (1 << (gi))
#define NOBODY 255
#define CHECK(c, text) if :: (c) :: else -> printf("VIOLATED: "); printf(text); assert(false) fi
#define WHEN(c) if :: (c) ->
#define END :: else fi

mtype = { WRITE, SNAPSHOT, DELETE, FOLLOWED, SETTLE, TOKEN, ROLLBACK, COPY, FINISH, GROW, BUMP,
          RECOVERY, CLEAR, CHECKED, STARTED, OPEN, QUEUED, SLOTTED };

/* The label and the table. Other groups than 0 use only `version`, `rows` and `recovered`. */
typedef Label { byte version, rows, pending, token;
                bool unsettled, rewrite, grown, bumped, recovered };
typedef Group { Label l; byte owner = NOBODY; byte data, image[2] };
/* What one session knows of one group, and its entries in flight there. */
typedef Side {
    Label l; mtype state, kind[2]; byte arg[2], n, chosen; bool known, cleared, drains
};
typedef Write { mtype state; byte at, era, after; bool late };

Group group[G];
Group survivor; /* A member of group 1 that has fallen behind. */
Side side[H * G];
Write wr[W];
byte opened[H], followed[H], copied[H], inherited[H];
mtype evicting[H];
byte sessions, writes, snapshots, closes, ballots, deletes, tokens, rollbacks, recovers;
bool dropped;
/* Only the checks read these, apart from `narrow`: the snapshots from before the growth. */
byte acked, lost, seen[G], needed[2], first[2], taken, narrow, old_token;
/* These are zero between steps. ek and ea are the kind and the argument of an entry. */
byte gi, was, all, ek, ea;
#define TIDY gi = 0; was = 0; all = 0; ek = 0; ea = 0

#define ME side[h * G + g]
#define ZERO side[h * G]
#define VIEW ZERO.l
#define TRUTH group[0].l
#define LISTED(l, k) (!GROWS || (k) < G - 1 || l.grown)
#define OTHERS(l) ((BIT(G - (GROWS && !l.grown)) - 1) & ~1)
#define ROWS_OF(k) (GROWS && (k) == G - 1 -> ~narrow & 3 : 3)
#define ERA (1 + 8 * h + VIEW.token)
#define HAS_LEASE (!LEASES || group[0].owner == h)
#define USABLE \
    (ME.state == OPEN && !ME.l.recovered && (!ME.drains || IS(token_without_barrier)))
#define CURRENT (ME.l.version == VIEW.version)
#define PROPOSES_SNAPSHOT (g > 0 && ZERO.kind[0] == SNAPSHOT && !IS(wait_begins_at_commit))
#define SKIPS (IS(successor_skips_wait) && VIEW.version == inherited[h])
#define MAY_WRITE (((CURRENT || SKIPS) && !PROPOSES_SNAPSHOT) || IS(writes_never_wait))
#define MAY_FOLLOW (g > 0 && ME.n == 0 && ME.l.version < VIEW.version && USABLE)
#define EXTRA (ME.l.rows & ~VIEW.rows)
#define MISSING ((IS(retake_settled) -> VIEW.rows : VIEW.pending) & ROWS_OF(g) & ~ME.l.rows)
#define LOWEST(m) (1 - ((m) & 1))
#define MAY_ORDER (g == 0 && ME.state == OPEN && ME.n == 0 && !evicting[h])
#define ALL_OPEN (opened[h] == OTHERS(VIEW) || IS(snapshot_before_open_all))
#define ADMITS (ZERO.state == OPEN && !evicting[h] && !VIEW.rewrite)
#define HAS_WRITES(s) (s.kind[0] == WRITE || s.kind[1] == WRITE)
#define IS_FENCED (evicting[h] || (ME.drains && !IS(repeat_fenced_write)))
#define MAY_SLOT(w) (w < W && wr[w % W].state == QUEUED && wr[w % W].at == h * G + g && USABLE && \
                     MAY_WRITE && ME.n < 2 && (HAS_LEASE || IS(slot_without_lease)))

inline copy_label(to, from) {
    to.version = from.version; to.rows = from.rows; to.pending = from.pending;
    to.token = from.token; to.unsettled = from.unsettled; to.rewrite = from.rewrite;
    to.grown = from.grown; to.bumped = from.bumped; to.recovered = from.recovered
}

inline copy_group(p, q) {
    copy_label(p.l, q.l); p.data = q.data; p.image[0] = q.image[0]; p.image[1] = q.image[1]
}

inline propose(what, which) {
    printf("session %d proposes %e %d in group %d\n", h, what, which, g);
    ME.arg[ME.n] = which; ME.kind[ME.n] = what; ME.n++; TIDY
}

inline apply(x) {
    if
    :: ek == SNAPSHOT -> x.rows = x.rows | BIT(ea); x.pending = (g -> 0 : x.pending | BIT(ea))
    :: ek == DELETE -> x.rows = x.rows & ~BIT(ea); x.pending = x.pending & ~BIT(ea)
    :: ek == FOLLOWED -> x.version = ea
    :: ek == SETTLE -> x.pending = 0; x.unsettled = false
    :: ek == TOKEN -> x.token++
    :: ek == ROLLBACK -> x.token++; x.rewrite = true
    :: ek == FINISH -> x.rewrite = false
    :: ek == GROW -> x.grown = true
    :: ek == BUMP -> x.bumped = true
    :: ek == CLEAR -> x.recovered = false
    :: ek == RECOVERY ->
        x.token = x.token + !IS(recover_keeps_token);
        WHEN(!IS(recover_keeps_pending)) x.rows = x.rows & ~x.pending; x.pending = 0 END
    :: else
    fi;
    WHEN(g == 0 && (ek == SNAPSHOT || ek == DELETE || ek == ROLLBACK || ek == RECOVERY))
        x.version++; x.unsettled = true
    END
}

inline check_snapshot(s) {
    WHEN(TRUTH.rows & ~TRUTH.pending & BIT(s))
        all = 0;
        for (gi : 0 .. G - 1) {
            CHECK(!(ROWS_OF(gi) & ~group[gi].l.rows & BIT(s)) || (gi == 1 && recovers == 2),
                  "a group lacks a usable snapshot\n");
            all = all | group[gi].image[s]
        }
        WHEN((group[1].l.rows | ~ROWS_OF(1)) & BIT(s))
            CHECK(group[1].image[s] == first[s], "a snapshot has changed\n");
            CHECK(!(needed[s] & ~all & ~lost), "a snapshot lacks an acknowledged write\n");
            for (gi : 0 .. W - 1) {
                CHECK(!(all & BIT(gi)) || !(wr[gi].after & ~all & ~lost),
                      "a snapshot has a write without an earlier one\n")
            }
        END
    END
}

inline check_all() {
    check_snapshot(0); check_snapshot(1);
    CHECK(!(dropped && TRUTH.grown), "a listed group was dropped\n");
    for (gi : 1 .. G - 1) {
        CHECK(TRUTH.unsettled || group[gi].l.recovered || !(group[gi].l.rows & ~TRUTH.rows),
              "a deleted snapshot keeps its space\n")
    }
    skip
}

inline choose() {
    printf("group %d chooses %e %d of session %d\n", g, ek, ea, h);
    apply(group[g].l);
    if
    :: ek == WRITE ->
        CHECK(wr[ea].era >= seen[g], "a ghost write follows a request of a later client\n");
        CHECK(!wr[ea].late, "a write that was sent after the takeover has taken effect\n");
        seen[g] = wr[ea].era; group[g].data = group[g].data | BIT(ea)
    :: ek == SNAPSHOT ->
        group[g].image[ea] = group[g].data;
        WHEN(g == 0 && GROWS && !TRUTH.grown) narrow = narrow | BIT(ea) END;
        WHEN(g == 1 && !(taken & BIT(ea))) taken = taken | BIT(ea); first[ea] = group[1].data END
    :: ek == DELETE -> group[g].image[ea] = 0
    :: ek == COPY -> group[g].data = group[g].image[0]
    :: ek == FINISH ->
        for (gi : 0 .. G - 1) {
            CHECK(group[gi].data == group[gi].image[0], "a finished rollback has left new data\n");
            seen[gi] = ERA
        }
    :: else
    fi;
    check_all()
}

inline learn() {
    printf("session %d learns %e %d in group %d\n", h, ek, ea, g);
    was = VIEW.version;
    apply(ME.l);
    WHEN(was != VIEW.version && !IS(settle_keeps_old_marks)) followed[h] = 0 END;
    if
    :: ek == WRITE -> acked = acked | BIT(ea); wr[ea].state = 0; wr[ea].at = 0; wr[ea].era = 0
    :: ek == COPY -> copied[h] = copied[h] | BIT(g)
    :: ek == TOKEN || ek == ROLLBACK -> evicting[h] = 0
    :: ek == RECOVERY -> evicting[h] = 0; side[h * G + 1].cleared = true
    :: else
    fi
}

inline evict(why) { /* P11, P13 */
    evicting[h] = why;
    for (gi : 0 .. W - 1) {
        WHEN(wr[gi].state == QUEUED && wr[gi].at / G == h) wr[gi].state = 0 END
    }
    printf("session %d disconnects its clients\n", h); TIDY
}

inline start() {
    printf("session %d starts in group %d\n", h, g);
    group[g].owner = h; copy_label(ME.l, group[g].l)
}

proctype session_in_group(byte h, g) {
end:
    do
    /* W4, W5, W6: opening and closing. */
    :: d_step { g == 0 && sessions == h ->
        sessions++; start(); ME.state = OPEN;
        inherited[h] = IS(successor_skips_wait) * VIEW.version }
    :: d_step { IS(confirm_before_start) && g > 0 && !ME.state && group[0].owner == h ->
        printf("group 0 confirms session %d for group %d\n", h, g); ME.state = CHECKED }
    :: d_step { g > 0 && ME.state == (IS(confirm_before_start) -> CHECKED : 0) &&
                ZERO.state == OPEN && LISTED(VIEW, g) && HAS_LEASE &&
                !(IS(renew_without_lease) && h > 0 && side[g].state == OPEN) ->
        start();
        ME.state = (IS(no_confirmation) || IS(confirm_before_start) || ME.known -> OPEN : STARTED) }
    :: d_step { ME.state == STARTED && group[0].owner == h ->
        printf("group 0 confirms session %d for group %d\n", h, g);
        ME.state = OPEN; opened[h] = opened[h] | BIT(g); ME.known = IS(confirm_only_once) }
    :: d_step { g > 0 && ME.state == OPEN && ME.n == 0 && closes < CLOSES ->
        printf("session %d closes group %d\n", h, g);
        closes++; ME.state = 0; ME.l.version = 0; ME.l.rows = 0; ME.cleared = false }

    /* The log. A new ballot of the same session takes the slot from its last entry (P7). */
    :: d_step { ME.chosen < ME.n && group[g].owner == h ->
        ek = ME.kind[ME.chosen]; ea = ME.arg[ME.chosen]; choose(); ME.chosen++; TIDY }
    :: d_step { ME.chosen > 0 ->
        ek = ME.kind[0]; ea = ME.arg[0]; learn();
        ME.kind[0] = ME.kind[1]; ME.arg[0] = ME.arg[1]; ME.kind[1] = 0; ME.arg[1] = 0;
        ME.n--; ME.chosen--; ME.drains = ME.drains && HAS_WRITES(ME); TIDY }
    :: d_step { ME.chosen < ME.n && group[g].owner == h && ballots < BALLOTS ->
        printf("session %d loses a slot in group %d\n", h, g);
        ballots++; ME.n--;
        WHEN(ME.kind[ME.n] == WRITE) wr[ME.arg[ME.n]].state = (IS_FENCED -> 0 : QUEUED) END;
        ME.kind[ME.n] = 0; ME.arg[ME.n] = 0; ME.drains = ME.drains && HAS_WRITES(ME) }

    /* Clients. */
    :: d_step { writes < W && ADMITS && LISTED(VIEW, g) ->
        printf("a client sends write %d for group %d to session %d\n", writes, g, h);
        wr[writes].state = QUEUED; wr[writes].at = h * G + g; wr[writes].era = ERA;
        wr[writes].after = (S -> acked : 0); wr[writes].late = LEASES && group[0].owner != h;
        writes++ }
    :: d_step { MAY_SLOT(0) -> wr[0].state = SLOTTED; propose(WRITE, 0) }
    :: d_step { MAY_SLOT(1) -> wr[1 % W].state = SLOTTED; propose(WRITE, 1) }
    :: d_step { MAY_SLOT(2) -> wr[2 % W].state = SLOTTED; propose(WRITE, 2) }
    :: d_step { READS && ADMITS && USABLE && group[g].owner == h && seen[g] < ERA ->
        printf("a client of session %d reads group %d\n", h, g);
        CHECK(g != 1 || recovers < 2 || VIEW.token > old_token,
              "a client keeps its cache across a recovery\n");
        seen[g] = ERA }

    /* W7: the token changes at once, and the writes in flight are a barrier in their groups. */
    :: d_step { MAY_ORDER && tokens < TOKENS -> tokens++; evict(TOKEN) }
    :: d_step { g == 0 && evicting[h] && ME.n == 0 ->
        for (gi : 1 .. G - 1) { side[h * G + gi].drains = HAS_WRITES(side[h * G + gi]) }
        propose(evicting[h], 0) }

    /* W8 to W11: group 0 decides, the others follow, and group 0 settles. */
    :: d_step { MAY_ORDER && ALL_OPEN && snapshots < S && rollbacks == 0 ->
        needed[snapshots] = acked; propose(SNAPSHOT, snapshots); snapshots++ }
    :: d_step { MAY_ORDER && deletes < DELETES && VIEW.rows && !VIEW.rewrite ->
        deletes++; propose(DELETE, LOWEST(VIEW.rows)) }
    :: d_step { MAY_FOLLOW ->
        if
        :: EXTRA -> ea = LOWEST(EXTRA); propose(DELETE, ea)
        :: !EXTRA && MISSING -> ea = LOWEST(MISSING); propose(SNAPSHOT, ea)
        :: else -> propose(FOLLOWED, VIEW.version)
        fi }
    :: d_step { IS(follow_uncommitted) && g > 0 && USABLE && ME.n == 0 && ZERO.kind[0] == DELETE &&
                (ME.l.rows & BIT(ZERO.arg[0])) -> propose(DELETE, ZERO.arg[0]) }
    :: d_step { g > 0 && VIEW.unsettled && !(followed[h] & BIT(g)) &&
                ((USABLE && CURRENT) || (IS(settle_open_groups) && !ME.state)) ->
        followed[h] = followed[h] | BIT(g) }
    :: d_step { MAY_ORDER && VIEW.unsettled && followed[h] == OTHERS(VIEW) -> propose(SETTLE, 0) }

    /* W13: a rollback to snapshot 0. */
    :: d_step { MAY_ORDER && ALL_OPEN && rollbacks < ROLLBACKS && (VIEW.rows & ~VIEW.pending & 1) ->
        rollbacks++; evict(ROLLBACK) }
    :: d_step { VIEW.rewrite && USABLE && MAY_WRITE && ME.n == 0 && !(copied[h] & BIT(g)) ->
        if
        :: IS(rollback_skips_new_group) && !(ME.l.rows & 1) -> copied[h] = copied[h] | BIT(g)
        :: else -> propose(COPY, 0)
        fi }
    :: d_step { MAY_ORDER && VIEW.rewrite &&
                (copied[h] == (OTHERS(VIEW) | 1) || (IS(rollback_ends_early) && (copied[h] & 1))) ->
        propose(FINISH, 0) }

    /* W14: the last group exists. The order that lists it races with the next manager's cleanup. */
    :: d_step { GROWS && MAY_ORDER && !VIEW.grown && !VIEW.bumped && !VIEW.rewrite ->
                propose(GROW, 0) }
    :: d_step { GROWS && MAY_ORDER && !VIEW.grown && !VIEW.bumped -> propose(BUMP, 0) }
    :: d_step { GROWS && h + g == 0 && !dropped && !TRUTH.grown &&
                (TRUTH.bumped || IS(drop_unlisted)) ->
        printf("a manager drops the unlisted group\n"); dropped = true }

    /* W16: group 1 is recovered from a member that has fallen behind. */
    :: d_step { RECOVERS && h + g == 0 && recovers == 0 ->
        printf("a member of group 1 falls behind\n"); recovers = 1; copy_group(survivor, group[1]) }
    :: d_step { h + g == 0 && recovers == 1 ->
        printf("group 1 is recovered from that member\n");
        recovers = 2; lost = group[1].data & ~survivor.data; old_token = TRUTH.token; seen[1] = 0;
        copy_group(group[1], survivor); group[1].l.recovered = true; group[1].owner = NOBODY }
    :: d_step { ME.state == OPEN && ME.l.recovered && !ME.cleared && !evicting[h] ->
        evict(RECOVERY) }
    :: d_step { ME.state == OPEN && ME.l.recovered && ME.cleared && ME.n == 0 -> propose(CLEAR, 0) }
    od
}

init {
    byte m;
    atomic { for (m : 0 .. H * G - 1) { run session_in_group(m / G, m % G) } }
    /* With working clocks, the last session finishes all work, whatever the others have left. */
end:
    timeout && LEASES;
    d_step {
        CHECK(!TRUTH.unsettled && !TRUTH.rewrite, "the volume never settles\n");
        for (m : 0 .. W - 1) {
            CHECK(!wr[m].state || wr[m].at / G < H - 1, "a write waits for ever\n")
        }
        skip
    }
}
