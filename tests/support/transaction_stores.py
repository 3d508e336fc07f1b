"""Generates histories of transactions from stores with known isolation levels, for tests and benchmarks."""

import itertools
import random


def run_store(
    seed, count, *, model="list-append", isolation="serializable", clients=4, keys=3, faults=0.0, writes=32
):
    """Return the events of `count` transactions, whose steps interleave unless the store is serializable.

    `isolation` is `serializable` (and strictly so), `snapshot-isolation`, `read-committed` or `read-uncommitted`. With the
    probability `faults` a transaction aborts, and with the same its client does not learn the outcome. A key is replaced
    by an unused one after `writes` writes.
    """
    rng, values, events = random.Random(seed), itertools.count(1), []
    write = "append" if model == "list-append" else "w"
    data, locks, active, used = {}, {}, list(range(keys)), {}

    def step():
        slot = rng.randrange(keys)
        key = active[slot]
        if rng.random() < 0.5:
            return ["r", key, None]
        used[key] = used.get(key, 0) + 1
        active[slot] += keys * (used[key] == writes)
        return [write, key, next(values)]

    def transaction(process):
        steps = [step() for _ in range(rng.randint(1, 4))]
        events.append({"type": "invoke", "process": process, "f": "txn", "value": steps})
        yield
        snapshot = {key: data.get(key, ()) for _, key, _ in steps}
        own, result, aborts = {}, [], rng.random() < faults
        for f, key, value in steps:
            if f == "r":
                seen = snapshot[key] if isolation == "snapshot-isolation" else data.get(key, ())
                if isolation == "read-uncommitted" and key in locks:
                    seen = locks[key].get(key, seen)
                seen = own.get(key, seen)
                result.append([f, key, list(seen) if write == "append" else seen[-1] if seen else None])
            elif locks.setdefault(key, own) is not own or (
                isolation == "snapshot-isolation" and data.get(key, ()) != snapshot[key]
            ):
                aborts = True
                break
            else:
                own[key] = (*own.get(key, data.get(key, ())), value)
                result.append([f, key, value])
            if isolation != "serializable":
                yield
        data.update({} if aborts else own)
        for key in snapshot:
            if locks.get(key) is own:
                del locks[key]
        yield
        kind = "info" if rng.random() < faults else "fail" if aborts else "ok"
        events.append(
            {"type": kind, "process": process, "f": "txn", "value": result if kind == "ok" else steps}
        )

    running = {}
    while count or running:
        process = rng.randrange(clients)
        if process not in running and count:
            running[process], count = transaction(process), count - 1
        if process in running and next(running[process], True):
            del running[process]
    return events


def serial(*transactions):
    """Return the events of transactions that run one after another. Each is a list of steps, or `(outcome, steps)`."""
    events = []
    for each in transactions:
        kind, steps = each if isinstance(each, tuple) else ("ok", each)
        asked = [[f, key, None if f == "r" else value] for f, key, value in steps]
        events.append({"type": "invoke", "process": 0, "f": "txn", "value": asked})
        events.append({"type": kind, "process": 0, "f": "txn", "value": steps if kind == "ok" else asked})
    return events


def ring(count):
    """Return a history that is one cycle of rw edges through all its transactions."""
    return serial(*([["r", at, []], ["append", (at + 1) % count, 1]] for at in range(count)))


def tangle(seed, count, *, is_ordered=False):
    """Return a history whose transactions read random versions, so that nearly all are in one component.

    If `is_ordered`, they append in order and read only earlier appends, so every cycle has an rw edge.
    """
    rng = random.Random(seed)
    keys = [[rng.randrange(count // 8) for _ in range(2)] for _ in range(count)]
    lists = {}
    for at in range(2 * count) if is_ordered else rng.sample(range(2 * count), 2 * count):
        lists.setdefault(keys[at // 2][at % 2], []).append(at)

    def read(at):
        key = rng.choice(keys)[0]
        version = lists[key][: rng.randint(0, len(lists[key]))]
        return ["r", key, [each for each in version if each < 2 * at or not is_ordered]]

    return serial(
        *(
            [read(at), read(at), ["append", a, 2 * at], ["append", b, 2 * at + 1]]
            for at, (a, b) in enumerate(keys)
        )
    )
