"""The scenes about the copies that calls have of a program's objects: what keeps its identity, and where a write goes.

The oracle copies arguments and results, which loses identities. So these scenes compare with a loop in the program itself.
"""

import copy
import random

from writer import listed

CONSTANTS = ("object()", "'no ' + 'key'", "tuple([1, 'two'])", "np.nan")
"""Each is shorter than any value that thresholds.py gives to the size of a small result, which limits a constant too."""

LONG_TEXT = "'long ' * 300"

VARIABLES = (
    ("{}", "NAME[x] = x", "NAME.get(x)"),
    ("set()", "NAME.add(x)", "x in NAME"),
    ("[0] * 100", "NAME[x] = 1", "sorted(NAME)[x]"),
    ("make('dict', 100, 0)", "NAME[x].append(x)", "sum(NAME[x])"),
    ("make('record', 100, 0)", "NAME.rows[x] = -1", "NAME.rows.index(x)"),
    ("make('array', 100, 0)", "NAME[x] = -1", "int(NAME[x:].sum())"),
    ("make('array', 40_000, 0)", "NAME[x] = -1", "int(NAME.searchsorted(x))"),
    (
        "make('frame', 100, 0)",
        "NAME.loc[x, 'y'] = -1",
        "int(NAME.loc[x, 'y'] + NAME.groupby('y').x.sum()[0])",
    ),
    ("0", "global NAME; NAME = 1", "NAME + x"),
)
"""A global's first value, a write whose effect does not depend on the order of the calls, and a read."""


def copy_scenes(w, seed):
    """Yield the steps of some of these scenes. They have their own generator, which leaves the rest of a program as it is."""
    own = copy.copy(w)
    own.rng = random.Random(f"copies {w.on} {seed}")
    steps = [step for scene in COPY_SCENES if own.chance(0.3) for step in scene(own)]
    if steps:
        yield "from copy_probes import *"
        yield from steps


def count(w):
    return w.pick(1, 3, 40, 90)


def like_loop(w, function, items, known, *options):
    """Write a map, and its comparison with a loop."""
    call = listed(function, items, w.executor_option(), *options)
    return f"show_like_loop(cluster.map({call}).result, lambda: [outcome({function}, x) for x in {items}], [{known}])"


def nan_identity(w):
    """Dicts, `in` and `is` find `np.nan` only by its identity."""
    name = w.name("clean")
    labels = w.name("LABELS")
    yield f"{labels} = {{np.nan: 'missing', 1.0: 'one'}}"
    test = w.pick("x is np.nan", f"{labels}.get(x)", f"x in list({labels})")
    value = w.pick("x", "np.nan", "{'cell': (x, 2.0)}", f"list({labels})", "float('nan')")
    yield f"def {name}(x):\n    return [{test}, {value}]"
    items = f"[np.nan, 1.0, float('nan')] * {w.pick(1, 30)}"
    yield like_loop(w, name, items, "np.nan", w.maybe("chunksize=2"))


def returned_constant(w):
    """A result that contains a global constant has the program's own object, and so has an argument."""
    name = w.name("find")
    constant = w.name("MISSING")
    yield f"{constant} = {w.pick(*CONSTANTS)}"
    value = w.pick("{}", "[x, {}]", "{{'found': ({}, x)}}", "[{}, make('array', 5_000, 1)]").format(constant)
    yield f"def {name}(x):\n    return {value} if x is {constant} or x in range(1, 99, 2) else x"
    items = f"[{listed(w.maybe(constant, 0.5), f'*range({count(w)})', '1')}]"
    # A result that is stored as a pickle comes back as a copy, as from the cache.
    step = like_loop(w, name, items, constant, "cache=False", w.maybe("chunksize=2"))
    yield f"if has_values_in_memory(cluster):\n    {step}"


def client_object(w):
    """Its methods read globals and an attribute of the class, and return or raise objects of the program's classes."""
    client, page, error, prefix = map(w.name, ("Client", "Page", "NotFound", "PREFIX"))
    yield f"{prefix} = {{'region': 'north'}}\nclass {error}(ArithmeticError):\n    pass"
    yield f"class {page}:\n    def __init__(self, url):\n        self.url = url"
    made = f"{page}(f\"{{{prefix}['region']}}/{{self.version}}/{{x}}\")"
    yield (
        f"class {client}:\n"
        "    version = 2\n"
        "    def get(self, x):\n"
        f"        time.sleep({w.pick(0, 0.002)})\n"
        f"        if x == 2: raise {error}(x)\n"
        f"        return {w.pick(made, f'[{made}, type(self)]', f'isinstance(self, {client})')}\n"
        f"{client.lower()} = {client}()"
    )
    function = w.pick(f"{client.lower()}.get", f"(lambda x: {client.lower()}.get(x))")
    step = like_loop(w, function, f"range({count(w)})", listed(client, page, error), "return_exceptions=True")
    yield step
    if w.chance(0.5):
        yield w.pick(f"{prefix}['region'] = 'south'", f"{client}.version = 3") + f"\n{step}"


def one_object_per_call(w):
    """Each call of a workflow has its own object or closure, and all of them refer to one table."""
    shard, table, calls, flow = map(w.name, ("Shard", "TABLE", "calls", "flow"))
    yield f"{table} = {w.pick(w.value(1), LONG_TEXT)}"
    total = f"[digest(self.rows, self.table), self.table is {table}]"
    yield (
        f"class {shard}:\n"
        f"    def __init__(self, rows):\n        self.rows = rows\n        self.table = {table}\n"
        f"    def total(self):\n        return {total}\n"
        f"    def closure(self):\n        return lambda: {total}"
    )
    shards = f"[{shard}({w.value('i')}) for i in range({w.pick(2, 5, 20)})]{w.maybe(' * 2')}"
    yield f"{calls} = [{w.pick('each.total', 'each.closure()')} for each in {shards}]"
    added = listed("call", "id=f'part{i}'", w.executor_option())
    yield (
        f"{flow} = af.Workflow('shards')\n"
        f"{flow}.add(list, [{flow}.add({added}) for i, call in enumerate({calls})], id='all')\n"
        f"show_like_loop(cluster.submit({flow}).result, lambda: [call() for call in {calls}], [])"
    )


def used_global(w):
    """A write to a global arrives, or a warning names the variable. Any warning about a read fails the program."""
    name = w.name("use")
    variable = w.name("SEEN")
    first, write, read = (each.replace("NAME", variable) for each in w.pick(*VARIABLES))
    calls = count(w)
    yield f"{variable} = {first}"
    if w.chance(0.4):
        yield f"def {name}(x):\n    return {read}"
        yield like_loop(w, name, f"range({calls})", "")
        return
    is_large = "40_000" in first or "frame" in first
    # The fingerprint of a large value is certain only after the first call.
    condition = "True" if is_large else w.pick("True", f"x == {calls - 1}", f"x == {calls // 2}")
    yield f"def {name}(x):\n    if {condition}: {write}\n    return x"
    # Threads must not write to one frame at the same time.
    options = listed(w.executor_option(), "max_running=1" * ("frame" in first), w.maybe("chunksize=2"))
    yield (
        f"with arrives_or_warns({variable!r}, lambda: {variable}):\n"
        f"    show(cluster.map({listed(name, f'range({calls})', options)}).result)"
    )


def shared_generator(w):
    """Calls that have a generator in common draw different numbers, also in a second run."""
    name, model, calls = w.name("trial"), w.name("MODEL"), w.pick(2, 3, 40)
    generator = w.pick("random.Random", "numpy.random.default_rng", "numpy.random.RandomState")
    yield f"import numpy, random\n{model} = {{'parts': [{generator}()]}}"
    is_argument = w.chance(0.6)
    parameter = f", {model}" if is_argument else ""
    yield f"def {name}(x{parameter}):\n    return {model}['parts'][0].random()"
    options = listed(
        f"{model}={model}" * is_argument, "cache=False", w.executor_option(), w.maybe("chunksize=2")
    )
    draws = f"cluster.map({listed(name, f'range({calls})', options)}).result()"
    yield f"never_repeats(lambda: {draws} + {draws})"


COPY_SCENES = (
    nan_identity,
    returned_constant,
    client_object,
    one_object_per_call,
    used_global,
    shared_generator,
)
