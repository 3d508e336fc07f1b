"""A slow reading of a trace that judges captions. It shares no code with the narration, and prefers what the masters
sent and wrote to what they noted about themselves."""

import copy
import itertools
import random
import re

import agentflow as af

NAMES = r"(master-\d(?:(?:, | and )master-\d)*)"


def eventful_run(seed, actions=9):
    """Masters that are paused, crashed, partitioned and written to, often several times at one instant."""
    rng = random.Random(seed)
    config = af.RaftConfig(pre_vote=rng.random() < 0.6, check_quorum=rng.random() < 0.6)
    sim = af.Simulation(
        masters=rng.choice([3, 5]), seed=seed, config=config, disk_ms=rng.choice([0, 0, (1, 8)])
    )
    masters = list(sim.masters)
    sim.run_for(rng.choice([1, 4]))
    for number in range(actions):
        one = sim.leader if sim.leader and rng.random() < 0.6 else rng.choice(masters)
        others = [each for each in masters if each != one]
        absent = [each for each in masters if sim.masters[each].state in ("down", "paused")]
        match rng.choice(
            ["pause", "kill", "back", "back", "orphan", "split", "heal", "write", "timeout", "loss"]
        ):
            case "pause" if one not in absent:
                sim.pause(one)
            case "kill" if one not in absent:
                sim.kill(one)
            case "back":
                for each in absent:
                    (sim.restart if sim.masters[each].state == "down" else sim.resume)(each)
            case "orphan" if sim.run_until(lambda s: s.leader, 4):  # an entry that only the leader gets
                sim.partition({sim.leader}, set(masters) - {sim.leader})
                sim.request(f"c{number}", "set", "x", number, timeout=1)
                sim.run_for(rng.choice([0, 5, 5]))
                sim.heal()
                sim.run_for(rng.choice([0, 1, 1]))
            case "split":
                sim.partition({one}, set(rng.sample(others, rng.randint(1, len(others)))))
            case "heal":
                sim.heal()
            case "timeout" if one not in absent:
                sim.timeout(one)
            case "loss":
                sim.network.loss = 0.1 - sim.network.loss
            case _:
                sim.request("c", "set", "x", number)
        if seconds := rng.choice([0, 0.004, 0.5, 4]):
            sim.run_for(seconds)
    return sim.run_for(0.3)


class Facts:
    """What is so after some records, and in `happened` the (record, claim) of everything that needs a caption."""

    def __init__(self, masters):
        self.masters = list(masters)
        self.state = dict.fromkeys(masters, "up")
        self.role = dict.fromkeys(masters, ("follower", 0))
        self.log = {each: [] for each in masters}
        self.disk = {each: (0, None, []) for each in masters}
        self.writes = {each: [] for each in masters}
        self.voters = {each: set() for each in masters}
        self.network = {}
        self.happened = []

    def separated(self, network=None):
        """The pairs of masters that cannot talk."""
        groups = (self.network if network is None else network).get("partition", [])
        side = {node: number for number, group in enumerate(groups) for node in group}
        pairs = itertools.combinations(self.masters, 2)
        return {(a, b) for a, b in pairs if a in side and b in side and side[a] != side[b]}

    def is_alone(self, node, network=None):
        return sum(node in pair for pair in self.separated(network)) == len(self.masters) - 1

    def read(self, record):
        for claim in self._claims(record):
            self.happened.append((record, claim))

    def _claims(self, record):
        node, kind, fact = record.node, record.kind, record.payload
        if kind == "fault" and record.type == "network":
            before, self.network = self.network, fact
            if before.get("loss") != fact.get("loss"):
                yield "loss", fact.get("loss", 0)
            if before.get("partition") != fact.get("partition"):
                yield ("cut",) if "partition" in fact else ("healed",)
                is_undone = self.separated(before) - self.separated()
                if "partition" in fact and is_undone:
                    yield ("links restored",)
        elif kind == "fault":
            yield "fired", node
        elif node not in self.masters:
            return
        elif kind in ("crash", "pause", "resume", "restart"):
            self.state[node] = {"crash": "crashed", "pause": "paused"}.get(kind, "up")
            if kind == "restart":
                self.role[node], self.writes[node] = ("follower", self.disk[node][0]), []
                self.log[node] = self.disk[node][2]
            yield kind, node
        elif kind == "persist":
            before = self.log[node]
            if fact.entries:
                self.log[node] = before[: fact.entries[0].index - 1] + [each.term for each in fact.entries]
            self.writes[node].append((record.type, fact.hard_state, self.log[node]))
            for index, term in enumerate(before, 1):
                if self.log[node][index - 1 : index] != [term]:
                    yield "overwritten", node, index
        elif kind == "persisted":
            while self.writes[node] and int(self.writes[node][0][0]) <= int(record.type):
                _, hard, log = self.writes[node].pop(0)
                self.disk[node] = (hard.term, hard.vote, log) if hard else (*self.disk[node][:2], log)
        elif kind == "deliver" and record.type == "MsgVoteResp" and not fact.reject:
            self.voters[node].add((fact.term, record.source))
        elif kind == "vote":
            yield (
                ("refused" if not fact.granted else "would vote" if fact.pre_vote else "voted"),
                node,
                fact.candidate,
            )
        elif kind == "no-vote":
            yield "ignored", node, fact.candidate
        elif kind == "commit" and self.role[node][0] == "leader":
            yield "committed", fact.index
        elif kind == "role":
            (before, _), self.role[node] = self.role[node], (str(fact.role), fact.term)
            if fact.cause == "timeout":
                yield "timeout", node
            if fact.role in ("leader", "candidate"):
                yield str(fact.role), node, fact.term
            elif before == "leader":
                yield "stepped down", node
            elif before == "candidate" and fact.role == "follower":
                yield "lost", node


def facts_by_record(sim):
    """Return the facts after each record, and the final ones."""
    facts, after = Facts(sim.masters), []
    for record in sim.records():
        facts.read(record)
        then = copy.copy(facts)
        vars(then).update(
            {name: dict(value) for name, value in vars(facts).items() if isinstance(value, dict)}
        )
        then.voters = copy.deepcopy(facts.voters) if record.kind == "role" else None
        after.append(then)
    return after, facts


def claims_of(text, facts):
    """Return the events that a caption reports, and assert what else it says. A sentence of unknown form fails."""
    claims = []
    for part in text.split("; "):
        claims += _claims_of_part(part, claims, facts)
    return claims


def _claims_of_part(text, earlier, facts):
    def says(pattern):
        nonlocal found
        found = re.fullmatch(pattern, text)
        return found

    def names(group):
        return re.findall(r"master-\d", found[group] or "")

    found = None
    if says(rf"{NAMES} (voted|would vote|refused|ignored)(?: for)? (master-\d)(, .*)?"):
        return [(found[2], voter, found[3]) for voter in names(1)]
    if says(r"(\S+) (was killed|was paused|resumed|restarted)"):
        kinds = {"was killed": "crash", "was paused": "pause", "resumed": "resume", "restarted": "restart"}
        return [(kinds[found[2]], found[1])]
    if says(r"on its disk: term (\d+), (?:no vote|voted for (\S+))"):
        assert facts.disk[earlier[0][1]][:2] == (int(found[1]), found[2])
        return []
    if says(r"(\S+) times out and requests pre-votes"):
        return [("timeout", found[1])]
    if says(r"(\S+) (times out and )?campaigns for term (\d+): .* requests votes"):
        return [("candidate", found[1], int(found[3]))] + [("timeout", found[1])] * bool(found[2])
    if says(r"(\S+) is the leader in term (\d+), with (\d+) of (\d+) votes"):
        received = sum(term == int(found[2]) for term, _ in facts.voters[found[1]])
        assert len(facts.masters) / 2 < int(found[3]) <= received + 1
        assert int(found[4]) == len(facts.masters)
        return [("leader", found[1], int(found[2]))]
    if says(r"(\S+) steps down: it has (?:seen term (\d+)|not heard from a majority)"):
        assert found[2] is None or facts.role[found[1]][1] == int(found[2])
        return [("stepped down", found[1])]
    if says(r"(\S+) loses the election"):
        return [("lost", found[1])]
    if says(r"entry (\d+) is committed(?:, and so are those before it)?: a majority has it"):
        copies = [log[: int(found[1])] for _, _, log in facts.disk.values() if len(log) >= int(found[1])]
        assert max(map(copies.count, copies)) > len(facts.masters) / 2
        return [("committed", int(found[1]))]
    if says(r"(\S+) overwrites its entr(?:y|ies) (\d+)(?: to (\d+)|, of term \d+)"):
        return [("overwritten", found[1], at) for at in range(int(found[2]), int(found[3] or found[2]) + 1)]
    if says(r"the timer of (\S+) is fired manually"):
        return [("fired", found[1])]
    if says(r"the network is healed"):
        return [("healed",)]
    if says(r"the network has latency_ms=\(1.0, 10.0\)(?:, loss=(\S+))?"):
        return [("loss", float(found[1] or 0))]
    if says(rf"{NAMES} is cut off(?:, and {NAMES} is reconnected|(, in place of the earlier partition))?"):
        assert all(map(facts.is_alone, names(1)))
        assert not any(map(facts.is_alone, names(2)))
        return [("cut",)] + [("links restored",)] * bool(found[2])
    if says(r"partition: (.*?)(, in place of the earlier partition)?"):
        assert [side.split(", ") for side in found[1].split(" | ")] == facts.network["partition"]
        return [("cut",)]
    raise AssertionError(f"the judge cannot read {text!r}")


def assert_all_is_told(told, facts):
    """Assert that captions, each with its (time, seq), report exactly what happened: never early, and at most 50 ms late."""
    untold = list(facts.happened)
    for time, seq, text, claims in told:
        # This says that links may have been restored. It is also said if the new partition cuts them too.
        if "in place of the earlier partition" in text:
            untold = [each for each in untold if (each[0].seq, each[1]) != (seq, ("links restored",))]
        for claim in claims:
            due = [each for each in untold if each[1] == claim and each[0].seq <= seq]
            assert due, f"{text!r} at {time} s: {claim} has not happened"
            assert time - due[0][0].time <= 0.05, f"{text!r} at {time} s comes late"
            # One sentence serves for a master that gives the same answer twice.
            is_answer = claim[0] in ("voted", "would vote", "refused", "ignored")
            untold = [each for each in untold if each not in (due if is_answer else due[:1])]
    assert not untold, untold
