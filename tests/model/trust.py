#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A model of the rules R1 to R7 of docs/internals/trust.md. Arguments select cases by their words.

A book is a set of records: "A" is the key of host A, and "a" is its removal. N is an NBD client, Z
a client host, and X a key that the thief invents. Every removed party belongs to one thief, who
also decides which hosts can be reached. The first three hosts run managers.

The model checks these properties:
- No host serves a removed party, and no book has a forged record, unless the promise excuses it.
- A host that serves goes on serving until it restarts.
- A host that was reported as informed stays informed.
- Once the thief is silent, all hosts open with equal books. A host needs the operator only if
  fewer than half of the hosts that it knows are left, or if none of them has the news.

A poll is one step, and so is a minute. The model has one daemon on each host, and has no catalog,
volumes, tokens or settings. It leaves out what the thief does while the promise excuses it.
Addresses have a model of their own.
"""
from collections import namedtuple
from functools import lru_cache
from itertools import combinations, product
from typing import NamedTuple

from explore import put, run

STORAGE, MANAGERS, NONE = frozenset("ABCDEFX"), frozenset("ABC"), frozenset()


class Host(NamedTuple):
    book: frozenset
    saved: frozenset  # The book on its disk.
    told: frozenset  # The removals that it has reported.
    open: bool
    isolated: bool = False  # It serves, but takes no records.
    excused: frozenset = NONE  # The removed parties that the promise lets it serve.
    waived: bool = False  # The operator has given --minority.
    misled: bool = False  # It has stored the thief's addresses.
    expired: bool = False  # Its certificate has expired.

    @property
    def serves(self):
        return self.open or self.isolated

    def restarted(self):
        return self._replace(book=self.saved, open=False, isolated=False, excused=NONE)


class State(NamedTuple):
    host: tuple  # A host that has not joined, was removed or is dead has None.
    done: int  # The number of executed steps of the script.
    ordered: frozenset  # The true records.
    dead: frozenset
    has_stopped: bool = False  # A host has stopped serving without a restart.


def subsets(items):
    return [frozenset(c) for n in range(len(items) + 1) for c in combinations(sorted(items), n)]


@lru_cache(None)
def removed(book):
    return frozenset(r.upper() for r in book if r.islower())


@lru_cache(None)
def admitted(book):
    return frozenset(r for r in book if r.isupper()) - removed(book)


def text(records):
    return "".join(sorted(records)) or "nobody"


class Gate:
    """In a script, +D is a join, -A a removal, !A a failure for good, *D recover-manager on D, and
    ~ the expiry of all certificates while the site is off."""

    def __init__(self, parties, script, wrong=""):
        self.first, self.script, self.wrong = frozenset(parties), script.split(), wrong
        self.names = sorted((self.first | {op[1] for op in self.script if op[0] == "+"}) - {"N"})
        self.outcomes = lru_cache(None)(self.outcomes)

    def has(self, words):
        return words in self.wrong

    def start(self):
        host = Host(self.first, self.first, NONE, open=True)
        return State(
            tuple(host if n in self.first else None for n in self.names), 0, self.first, NONE
        )

    def live(self, s):
        return {n: h for n, h in zip(self.names, s.host) if h}

    def voters(self, me, book):
        return admitted(book) & (MANAGERS if me == "Z" else STORAGE)

    def learn(self, h, book):
        saved = h.saved if self.has("before it is saved") else book
        return h._replace(
            book=book, saved=saved, told=h.told | removed(book), excused=h.excused - removed(book)
        )

    # ---- the design ----

    def enough(self, me, known, counted):
        if self.has("of the managers"):
            known = known & MANAGERS
        if self.has("more than half"):
            return 2 * len((counted | {me}) & known) > len(known)
        return 2 * len((counted | {me}) & known) >= len(known)

    def decide(self, me, h, answers):
        """R2. Returns the new book, and whether the daemon opens."""
        accused = removed(NONE.union(*answers.values()))
        known, counted = self.voters(me, h.book), frozenset(answers) - accused
        if self.has("applied at once"):
            h = h._replace(book=h.book | {n.lower() for n in accused})
        if self.has("smaller cluster"):
            known -= accused
        if self.has("accused host is believed"):
            counted = frozenset(answers)
        enough = h.waived or self.enough(me, known, counted)
        if not enough and not self.has("without half"):
            return h.book, False
        book = h.book.union(*(answers[n] for n in counted))
        return book, enough and (accused <= removed(book) or self.has("dispute"))

    def outcomes(self, me, h, honest, liars, quiet):
        """Returns all results of a poll. A liar may add any records, and a quiet thief none."""
        forged = {"X"} | {n.lower() for n in self.voters(me, h.book) | {me}}
        if len(liars) > 1:  # Several thieves accuse one host, all honest hosts, or none.
            accuse = [NONE, frozenset(n.lower() for n, _ in honest)] + [{r} for r in forged - {"X"}]
            lies = [frozenset(a) | x for a in accuse for x in (NONE, {"X"})]
        else:
            lies = subsets(forged)
        choices = [[None, *lies]] * len(liars) + [[None, NONE]] * len(quiet)
        results = {}
        for told in product(*choices):
            said = {n: lie for n, lie in zip(liars + quiet, told) if lie is not None}
            heard = [dict(() if h.misled else honest)]
            if self.has("first half"):
                heard = [{n: heard[0][n] for n in some} for some in subsets(heard[0])]
            if self.has("not awaited"):
                heard.append(
                    {n: b for n, b in honest if n not in removed(NONE.union(*said.values()))}
                )
            for answers in heard:
                result = self.decide(me, h, answers | {n: h.book | lie for n, lie in said.items()})
                words = "".join(
                    f", {n} adds {text(lie) if lie else 'nothing'}" for n, lie in said.items()
                )
                results.setdefault(result, words)
        return results

    # ---- the promise, which is independent of the rules above ----

    def excuses(self, s, live, me, reached):
        if self.has("no exception"):
            return NONE
        h = live[me]
        known = self.voters(me, h.book)

        def is_excused(thief):
            informed = {n for n in known & live.keys() if thief in removed(live[n].book)}
            others = known - informed - (s.dead - removed(s.ordered))
            return not informed & reached and (h.waived or 2 * len(others) >= len(known))

        return frozenset(filter(is_excused, removed(s.ordered) - removed(h.book)))

    def excuses_while_isolated(self, live, me, reached):
        """An isolated host learns a removal in a poll with half of the hosts, of which one is
        informed, unless the thief lies in that poll."""
        h = live[me]
        if 2 * len(reached | {me}) < len(self.voters(me, h.book)):
            return h.excused
        return h.excused - removed(NONE.union(*(live[n].book for n in reached)))

    # ---- the steps ----

    def steps(self, s):
        live = self.live(s)
        for me, h in live.items():
            i = self.names.index(me)
            for label, new in self.host_steps(s, live, me, h):
                if new != h:
                    stops = h.serves and not new.serves and "restarts" not in label
                    yield label, s._replace(host=put(s.host, i, new), has_stopped=stops)
        if s.done < len(self.script):
            yield from self.script_steps(s._replace(done=s.done + 1), live, self.script[s.done])

    def host_steps(self, s, live, me, h):
        known = self.voters(me, h.book)
        peers = frozenset(n for n in known & live.keys() - {me} if me in admitted(live[n].book))
        yield f"?{me} restarts", h.restarted()
        if h.expired:
            if any(
                m.open or not self.has("renews nothing")
                for n, m in live.items()
                if n in known & MANAGERS and me in m.book
            ):
                yield f"{me} renews its certificate", h._replace(expired=False)
            return
        stranded = 2 * len((peers | {me}) & known) < len(known)
        peers = frozenset(
            n
            for n in peers
            if not live[n].expired and (live[n].open or not self.has("answers nobody"))
        )
        for reached in subsets(peers):
            step = self.minute_steps if h.open else self.poll_steps
            for needs_thief, label, new in step(s, live, me, reached):
                yield ("?" if needs_thief or reached != peers else "") + label, new
        yield from self.operator_steps(live, me, h, stranded)
        if admitted(h.book) & removed(s.ordered) and not h.open:
            yield from self.side_doors(me, h)

    def minute_steps(self, s, live, me, reached):
        """R3."""
        h = live[me]
        known = self.voters(me, h.book)
        book = h.book.union(*(live[n].book for n in reached))
        for heard in reached, reached | known & removed(s.ordered):
            stays_open = h.waived or self.enough(me, known, heard)
            if stays_open or self.has("never isolated") or (heard and self.has("any answer")):
                new = h._replace(excused=self.excuses(s, live, me, reached))
            else:
                new = h._replace(open=False, isolated=not self.has("stops serving"))
            yield heard != reached, f"for a minute {me} hears {text(heard)}", self.learn(new, book)

    def poll_steps(self, s, live, me, reached):
        """R2."""
        h = live[me]
        if h.isolated and self.has("runs no poll"):
            return
        thieves = self.voters(me, h.book) & removed(s.ordered)
        excused = self.excuses(s, live, me, reached)
        honest = tuple((n, live[n].book) for n in sorted(reached))
        present = tuple(sorted(thieves - excused)), tuple(sorted(thieves & excused))
        for liars, quiet in {((), ()), present}:
            for (book, opens), lies in self.outcomes(me, h, honest, liars, quiet).items():
                new = h
                if opens and me != "Z":  # Only the book of a client host is checked.
                    new = h._replace(open=True, isolated=False, excused=excused)
                elif h.isolated and not liars:
                    new = h._replace(excused=self.excuses_while_isolated(live, me, reached))
                label = f"{me} can reach {text(reached)} in a poll{lies}"
                yield bool(liars + quiet), label, self.learn(new, book)

    def operator_steps(self, live, me, h, stranded):
        news = [n for n, other in live.items() if not other.book <= h.book and me in other.book]
        if stranded or self.voters(me, h.book).isdisjoint(news):
            for n in news:
                book = live[n].book if self.has("replaces the book") else h.book | live[n].book
                yield f"{me} reconnects with the key of {n}", self.learn(h, book)
        if not stranded:
            yield f"the override of {me} ends", h._replace(waived=False)
        elif not news and me != "Z" and not self.has("no override"):
            yield f"{me} starts with --minority", h._replace(
                waived=True, open=h.open or self.has("skips the poll")
            )

    def side_doors(self, me, h):
        if self.has("a command saves") or self.has("reconnect without a key"):
            yield f"?a command on {me} saves the thief's book", self.learn(h, h.book | {"X"})
        if self.has("stores addresses"):
            yield f"?{me} stores the thief's addresses", h._replace(misled=True)
        if self.has("serves meanwhile"):
            yield f"?{me} serves before its poll has ended", h._replace(open=True)

    def script_steps(self, s, live, op):
        kind, who = op[0], op[1:]

        def after(ordered, hosts):
            new = removed(ordered) - removed(s.ordered)
            hosts = {
                n: h._replace(excused=h.excused | new - removed(h.book)) if h.serves else h
                for n, h in hosts.items()
                if n not in new
            }
            return s._replace(ordered=ordered, host=tuple(map(hosts.get, self.names)))

        if kind == "~":
            yield "?years pass", after(
                s.ordered, {n: h.restarted()._replace(expired=True) for n, h in live.items()}
            )
        elif kind == "!":
            rest = {n: h for n, h in live.items() if n not in who}
            yield f"?{who} fails", after(s.ordered, rest)._replace(dead=s.dead | set(who))
        elif kind == "*":
            lost = {n.lower() for n in MANAGERS & admitted(live[who].book)}
            host = self.learn(live[who]._replace(waived=True), live[who].book | lost)
            yield f"?recover-manager on {who}", after(s.ordered | lost, live | {who: host})
        else:  # The leader has read all earlier records from the catalog.
            book = s.ordered | {who if kind == "+" else who.lower()}
            for n, h in live.items():
                if h.open and n in MANAGERS and n != who:
                    hosts = live | {n: self.learn(h, h.book | book)}
                    if kind == "+":
                        hosts[who] = Host(book, book, removed(book), open=False)
                    yield f"?{n} {'admits' if kind == '+' else 'removes'} {who}", after(book, hosts)

    def check(self, s):
        if s.has_stopped:
            return "a running host has stopped serving"
        for me, h in self.live(s).items():
            if not h.book <= s.ordered:
                return f"{me} has the forged records {text(h.book - s.ordered)}"
            if not h.told <= removed(h.book):
                return f"{me} has forgotten a removal that it reported"
            if (
                h.serves
                and me != "Z"
                and (bad := admitted(h.book) & removed(s.ordered) - h.excused)
            ):
                return f"{me} admits the removed {text(bad)}"

    def finished(self, s):
        live = self.live(s)
        return len({h.book for h in live.values()}) == 1 and all(
            h.open or n == "Z" for n, h in live.items()
        )


# `stored` has one of three values for each host. PINNED is wrong, and has the highest version.
Finder = namedtuple("Finder", "stored hints open")
OLD, RIGHT, PINNED = range(3)


class Addresses:
    """R5. The site boots, and the hosts in `moved` have new addresses. Before its removal, the
    thief may have pinned the address of host 1 in the book of host 0. `given` is the host whose
    address the operator gives to qbd cluster reconnect."""

    def __init__(self, n, moved, pinned=False, given=None, wrong=""):
        self.n, self.moved, self.pinned, self.given, self.wrong = n, moved, pinned, given, wrong

    def start(self):
        stored = tuple(OLD if j in self.moved else RIGHT for j in range(self.n))
        hints = NONE if self.given is None else frozenset({self.given})
        hosts = tuple(Finder(put(stored, i, RIGHT), hints - {i}, False) for i in range(self.n))
        if self.pinned:
            hosts = put(hosts, 0, hosts[0]._replace(stored=put(hosts[0].stored, 1, PINNED)))
        return hosts, False

    def own_word(self, h, j):
        if not h.open:
            return h if h.stored[j] == RIGHT else h._replace(hints=h.hints | {j})
        if h.stored[j] == PINNED and "version decides" in self.wrong:
            return h
        return h._replace(stored=put(h.stored, j, RIGHT), hints=h.hints - {j})

    def steps(self, s):
        for i, h in enumerate(s[0]):
            hosts, spoiled = s
            reached = {j for j in range(self.n) if h.stored[j] == RIGHT} | h.hints
            if "tries no hints" in self.wrong and not h.open:
                reached = {j for j in reached if h.stored[j] == RIGHT}
            elif "first hand" not in self.wrong:
                for _ in hosts:
                    reached |= {
                        k for j in reached for k, a in enumerate(hosts[j].stored) if a == RIGHT
                    }
            h = h._replace(open=h.open or 2 * len(reached) >= self.n)
            for j in reached - {i}:
                h, hosts = self.own_word(h, j), put(hosts, j, self.own_word(hosts[j], i))
            if h.open and ("version decides" in self.wrong or "hearsay replaces" in self.wrong):
                for k in {
                    k for j in reached for k, a in enumerate(hosts[j].stored) if a == PINNED
                } - {i}:
                    spoiled |= "hearsay" in self.wrong and h.stored[k] == RIGHT
                    h = h._replace(stored=put(h.stored, k, PINNED))
            yield f"host {i} calls the others", (put(hosts, i, h), spoiled)

    def check(self, s):
        return "a host replaces a working address with a wrong one" if s[1] else None

    def finished(self, s):
        return all(h.open and set(h.stored) == {RIGHT} for h in s[0])


WRONG = [
    ("ABCN", "-N", "R1 a closed daemon serves meanwhile"),
    ("ABC", "", "R1 a closed daemon answers nobody"),
    ("ABC", "~", "R1 a closed manager renews nothing"),
    ("ABCDE", "-A", "R2 half of the managers"),
    ("ABCD", "!CD", "R2 more than half"),
    ("ABCD", "-D", "R2 the first half of the answers suffices"),
    ("ABCD", "-D", "R2 an accused host is not awaited"),
    ("ABCD", "-D", "R2 an accused host is believed"),
    ("ABCD", "-D", "R2 a removal is applied at once"),
    ("ABCDE", "-E", "R2 half of the smaller cluster"),
    ("ABCDE", "-E", "R2 records are taken without half"),
    ("ABCD", "-D", "R2 a dispute is ignored"),
    ("ABCDE", "-E", "R3 an open daemon is never isolated"),
    ("ABC", "", "R3 an isolated daemon stops serving"),
    ("ABCDE", "-E", "R3 an isolated daemon runs no poll"),
    ("ABCDE", "-E", "R3 any answer keeps it open"),
    ("ABCZ", "-A", "R4 a command saves the first book"),
    ("ABCD", "-D", "R5 a closed daemon stores addresses"),
    ("ABC", "-C", "R6 a removal is reported before it is saved"),
    ("ABC", "!BC", "R7 no override"),
    ("ABCDE", "-E !BC", "R7 the override skips the poll"),
    ("ABCD", "-A", "R7 reconnect without a key takes records"),
    ("ABCDEF", "-F !ABC *D", "R7 reconnect replaces the book"),
    ("ABC", "-C", "the limit: a promise with no exception"),
]
DESIGN = [
    ("A", "+B +C -A"),
    ("AB", "!A"),
    ("ABCN", "-N -A"),
    ("ABC", "-C ~"),
    ("ABC", "!BC"),
    ("ABCZ", "-A"),
    ("ABCD", "-A"),
    ("ABCD", "!CD -D"),
    ("ABC", "+D +E -A"),
    ("ABCDE", "-A"),
    ("ABCDE", "-E -A"),
    ("ABCDE", "-E !BC"),
    ("ABCDEF", "-F !ABC *D"),
    ("ABCDZ", "-A -B"),
    ("ABC", "+D -A +E -B"),
    ("ABCDEN", "-A -N ~"),
    ("ABCDEF", "-A -F"),
]

if __name__ == "__main__":
    cases = [(f"{p} {script}", Gate(p, script, wrong)) for p, script, wrong in WRONG]
    cases += [(f"{p} {script}", Gate(p, script)) for p, script in DESIGN]
    for title, site, wrongs in [
        (
            "one host keeps its address",
            (5, {1, 2, 3, 4}),
            [
                "R5 a closed daemon tries no hints",
                "R5 only addresses from the first hand are tried",
            ],
        ),
        (
            "a pinned address",
            (5, {1, 2}, True),
            ["R5 the version decides", "R5 hearsay replaces"],
        ),
        ("all hosts move and reconnect", (5, {0, 1, 2, 3, 4}, True, 0), []),
    ]:
        cases += [(title, Addresses(*site, wrong=wrong)) for wrong in wrongs + [""]]
    run(cases)
