"""The checks that the scenes of copy_scenes.py call."""

import contextlib
import copy
import os

import probes
from comparing import require
from toolbox import describe

from agentflow.task_output.task_warnings import ChangedCopy

__all__ = ["arrives_or_warns", "has_values_in_memory", "never_repeats", "show_like_loop"]


def show_like_loop(read, loop, known):
    """Require that `read()` equals `loop()`, and has the very objects of `known` in the same places."""
    if probes.trial.is_oracle:
        return
    got = marked(read(), known)
    wanted = marked(loop(), known)
    require(len(got) == len(wanted), "unlike the loop", f"there are {len(got)} results, not {len(wanted)}")
    for at, (one, other) in enumerate(zip(got, wanted, strict=True)):
        require(one == other, "unlike the loop", f"result {at} is {one!r:.200}, not {other!r:.200}")


def never_repeats(read):
    """Require that the numbers in `read()` all differ."""
    if not probes.trial.is_oracle:
        draws = read()
        require(len(set(draws)) == len(draws), "repeated draw", f"{len(set(draws))} of {len(draws)} differ")


def marked(value, known):
    """Return a description of a value in which the known objects and classes are told by their identity."""
    for number, each in enumerate(known):
        if value is each:
            return f"<known {number}>"
        if type(value) is each:
            return f"<instance of known {number}>", marked([vars(value), getattr(value, "args", ())], known)
    if type(value) in (list, tuple):
        return type(value)(marked(each, known) for each in value)
    if type(value) is dict:
        return {key: marked(each, known) for key, each in value.items()}
    return describe(value)


def has_values_in_memory(cluster):
    """Return whether the oracle's cluster was opened without an option that stores its values as pickles."""
    trial = probes.trial
    if not trial.is_oracle:
        return trial.expected.popleft()
    is_on_engine = not isinstance(cluster.settings.get("executor", "threads"), str)
    has_store = not cluster.settings.keys().isdisjoint({"objects", "memory_limit", "home"})
    trial.expected.append(not (is_on_engine or has_store))
    return trial.expected[-1]


@contextlib.contextmanager
def arrives_or_warns(name, read):
    """Require that the block changes a variable as the loop does, or else leaves it unchanged with one warning."""
    trial = probes.trial
    before = copy.deepcopy(read())
    yield
    if trial.is_oracle:
        trial.expected.append(copy.deepcopy(read()))
        return
    in_loop = trial.expected.popleft()
    # The cache, too, has a warning about such a function.
    own = [each for each in trial.warned if name in str(each.message)]
    trial.warned[:] = [each for each in trial.warned if each not in own]
    of_copies = [each for each in own if issubclass(each.category, ChangedCopy)]
    require(len(of_copies) <= 1, "repeated warning", f"{len(of_copies)} warnings name {name}")
    if of_copies:
        require(is_equal(read(), before), "false warning", f"{name} has changed, though a warning denies it")
        trial.written_copies.add(name)
    # After a restart, the results of calls that were warned of come from the cache.
    elif not (name in trial.written_copies and os.path.isdir("cache")):
        require(is_equal(read(), in_loop), "lost write", f"{name} is unlike the loop's, without a warning")


def is_equal(one, other):
    # The order of a dict or a set depends on that of the calls.
    return one == other if isinstance(one, dict | set) else describe(one) == describe(other)
