"""Writes the parts that scenes are made of: data, task functions, options and workflows.

A method that is a generator yields steps, each the source of one cell, and returns what it has defined.
"""

import dataclasses
import itertools
import textwrap

from journal import RATE_PERIOD_SECS

TRAITS = {
    "writes": ["scribble(x)", "scribble(y)", "scribble((x, y))"],
    "prints": ["print('working on', n)", "print(n, end=' ')\nprint('done', flush=True)"],
    "waits": ["time.sleep(0.002)", "time.sleep(n % 4 / 500)"],
    "reports progress": ["af.current_task().progress(1, 2)"],
    "computes": ["n += sum(range(20_000)) % 7"],
    "seeds": ["random.seed(n)\ntime.sleep(0.001)\nn += random.randrange(1000)", "n += roll(n)"],
    "seeds numpy": ["np.random.seed(n)\ntime.sleep(0.001)\nn += int(np.random.randint(1000))"],
    "reads a global": ["n += RATE", "n += SETTINGS['rate']", "n = adjust(n)"],
    "reads a file": ["n += int(Path(HERE, 'rate.txt').read_text())"],
    "reads the environment": ["n += int(os.environ['GENERATED_RATE'])"],
    "reads what the initializer set": ["n += OFFSET", "n += SESSION['offset']", "n += connection()"],
    "fails": ["if n % 3 == 0: raise ArithmeticError(f'bad {n}.')"],
    "fails once": ["if n % 2 and af.current_task().number == 1: raise ConnectionError(f'busy {n}.')"],
    "is early": ["if n % 2 and af.current_task().number == 1: raise af.NotYet(wait_secs=0.002)"],
}
"""What a task may do, and the ways to write it. `x` and `y` are its arguments, and its result is made from `n`.

Printing precedes all that changes `n` or raises, so each call prints its own digest.
"""

FREQUENT = ("writes", "reads what the initializer set")
RAISING = ("fails", "fails once", "is early")
RETRIES = "retries=2, backoff=af.Backoff(base_secs=0.002)"
CATCHING = "return_exceptions=True"
RATE_LIMIT = f"rate_limit='8/{RATE_PERIOD_SECS * 1000:.0f}ms'"
OPTIONS = [
    ["priority='low'", "priority='high'", "priority='urgent'"],
    ["timeout=600"],
    ["name='step'"],
    ["duration=0.1", "duration=30"],
    ["cache=False"],
    ["max_running=1", "max_running=2", "max_running=3"],
    [RATE_LIMIT],
    ["locks=['db']"],
]
EXECUTORS = ("threads", "processes", "auto")
PLACEMENTS = ["group='special'", "resources={'licence': 1}", "requires={'disk': 'ssd'}"]


def listed(*parts):
    return ", ".join(part for part in parts if part)


@dataclasses.dataclass
class Function:
    name: str
    options: str
    source: str


@dataclasses.dataclass
class Flow:
    name: str
    handles: list
    """The variables of its tasks and maps, which are their ids too. The last one is a final task."""


class Writer:
    """The choices that hold for a whole program, and the variables that its scenes share."""

    def __init__(self, rng, on):
        self.rng, self.on = rng, on
        self.numbers = itertools.count(1)
        self.has_cache_folder = self.chance(0.4)
        self.has_initializer = self.chance(0.2)
        self.has_cache = self.has_cache_folder and not self.has_initializer
        self.has_special_worker = self.chance(0.2)
        self.masters = self.pick(1, 1, 3)
        self.workers = self.pick(1, 2, 4) if on == "threads" else self.pick(1, 2)
        self.kills_left = 2
        """A task fails when a third worker dies under it."""
        self.kinds = ["int", "text", "bytes", "list", "dict", "record"]
        # A program that has only some of the traits has each of them often enough for them to meet.
        self.traits = [trait for trait in TRAITS if self.chance(0.6)]
        if self.chance(0.6):
            self.kinds += ["array", "array", "array", "matrix", "split", *["frame"] * self.pick(0, 2)]
        self.variables = []
        """Data that any scene may pass."""
        self.outputs = []
        """Expressions for results of other runs, which any scene may pass."""
        self.shared_scenes = []
        self.executor = self.pick("threads", "auto", *EXECUTORS) if on == "mixed" else on
        """Where the calls without an `executor=` run."""

    def chance(self, probability):
        return self.rng.random() < probability

    def pick(self, *choices):
        return self.rng.choice(choices)

    def maybe(self, text, probability=0.3):
        return text if self.chance(probability) else ""

    def name(self, prefix):
        return f"{prefix}{next(self.numbers)}"

    @property
    def sees_environment(self):
        return self.on != "dask"

    @property
    def has_moves(self):
        return self.on in ("auto", "mixed")

    def own_executor(self, choices=EXECUTORS):
        """Choose the `executor=` of a call, or None if the cluster's is among the choices and applies."""
        if self.on != "mixed" or (self.executor in choices and self.chance(0.25)):
            return None
        return self.pick(*choices)

    def executor_option(self, choices=EXECUTORS):
        executor = self.own_executor(choices)
        return f"executor={executor!r}" if executor else ""

    def value(self, number, without=()):
        kind = self.pick(*(each for each in self.kinds if each not in without))
        sizes = (0, 3, 400, 400, 5_000, 40_000) if kind in ("array", "matrix", "split") else (1, 3, 3, 40)
        if kind in ("text", "bytes"):
            sizes = (1, 40, 700)
        return f"make({kind!r}, {self.pick(*sizes)}, {number})"

    def data(self):
        if self.variables and self.chance(0.5):
            return self.pick(*self.variables)
        return self.value(next(self.numbers))

    def argument(self):
        return self.pick(*self.outputs) if self.outputs and self.chance(0.5) else self.data()

    def items(self):
        count = self.pick(1, 2, 4, 5, 7, 20)
        return self.pick(
            f"range({count})",
            f"range({self.pick(0, 17, 40)})",
            f"[{self.value('i')} for i in range({count})]",
            f"({self.value('i % 3')} for i in range({count}))",
            f"[{self.data()}] * {count}",
        )

    def mapping(self, function, *iterables):
        """Write a call of `map` or `starmap` without the closing bracket."""
        if self.chance(0.25):
            return f"cluster.starmap({function.name}, zip({listed(*iterables)})"
        return f"cluster.map({listed(function.name, *iterables)}"

    def options(self, function):
        """Write the options of a function that is submitted without a workflow."""
        return listed(function.options, self.maybe(CATCHING, 0.25))

    def function(self, *, lines=(), returns=None, without=(), is_plain=False, option=""):
        """Define a task function with random traits and options, these `lines` and this `option`.

        A plain one is no coroutine and needs no option.
        """
        without = {*without, *((*RAISING, "awaits") if is_plain else ())}
        if not self.sees_environment:
            without.add("reads the environment")
        if not self.has_initializer:
            without.add("reads what the initializer set")
        if "array" not in self.kinds:
            without.add("seeds numpy")
        traits = [
            trait
            for trait in self.traits
            if trait not in without and self.chance(0.6 if trait in FREQUENT else 0.2)
        ]
        body = [self.pick(*TRAITS[trait]) for trait in traits]
        options = [self.pick(*choices) for choices in OPTIONS if self.chance(0.07)]
        options = [option, *(each for each in options if each.split("=")[0] != option.split("=")[0])]
        if "fails once" in traits or self.chance(0.1):
            options += [RETRIES, self.maybe("retry_on=ConnectionError")]
        if self.has_special_worker:
            options.append(self.maybe(self.pick(*PLACEMENTS)))
        name, keyword = self.name("f"), "def"
        if "awaits" not in without and self.chance(0.12):
            keyword = "async def"
            body.insert(0, "await asyncio.sleep(0.001)")
            if self.on != "dask":
                options.append(self.maybe("concurrency=3"))
        # The processes of the pool refuse `concurrency=`.
        needs_loop = "concurrency=3" in options and self.executor != "processes"
        options.append(self.executor_option(("threads", "auto") if needs_loop else EXECUTORS))
        text = textwrap.indent("\n".join([*body, *lines, f"return {returns or self.value('n')}"]), " " * 8)
        source = f"{keyword} {name}(x, y=None):\n    with called(HERE, {name!r}, x, y) as n:\n{text}"
        yield source
        return Function(name, listed(*options), source)

    def task(self, *, lines=(), returns=None, without=(), depth=0):
        """Define a function that returns a value, or a workflow that computes one."""
        if depth == 2 or not self.chance(0.2):
            return (yield from self.function(lines=lines, returns=returns, without=without))
        last = yield from self.task(lines=lines, returns=returns, without=without, depth=depth + 1)
        body, inputs = ["inner = af.Workflow('inner')"], "n"
        if depth == 0 and self.chance(0.6):
            part = yield from self.function(without=without)
            items = f"range(n, n + {self.pick(2, 3, 8)})"
            inputs = f"inner.map({listed(part.name, items, 'id=' + repr('part'), part.options)})"
        body.append(f"inner.add({listed(last.name, inputs, '[x, y]', 'id=' + repr('last'), last.options)})")
        return (yield from self.function(lines=body, returns="inner", without=without))

    def flow(self, define, *, leaf):
        """Build a random graph. `define(wrap)` defines each function, and `leaf()` writes an input from outside.

        `wrap` is a format for the expression that the function returns.
        """
        flow = Flow(self.name("flow"), [])
        yield f"{flow.name} = af.Workflow({flow.name!r})"
        iterables, parts = [], []
        for _ in range(self.rng.randint(1, 5)):
            handle, shape = self.name("t"), self.pick("value", "value", "list", "map", "map")
            function = yield from define("[{} for n in range(n, n + 3)]" if shape == "list" else "{}")
            inputs = self.rng.choices(flow.handles, k=self.pick(1, 1, 2, 3)) if flow.handles else []
            method, first = "add", leaf()
            if shape == "map":
                method, first = "map", self.pick(f"range({self.pick(2, 6, 18)})", *iterables, *iterables)
                iterables.append(handle)
                inputs = [each for each in inputs if each != first]
            elif inputs and self.chance(0.7):
                first = inputs.pop()
            inputs = [each + self.maybe("[1]") * (each in parts) for each in inputs]
            if shape == "list":
                iterables.append(handle)
                parts.append(handle)
            after = self.maybe(f"after=[{self.pick(*flow.handles)}]", 0.1) if flow.handles else ""
            arguments = listed(
                function.name, first, self.second(inputs, method), f"id={handle!r}", after, function.options
            )
            yield f"{handle} = {flow.name}.{method}({arguments})"
            flow.handles.append(handle)
        function, last = (yield from define("{}")), self.name("t")
        inputs = [each for each in flow.handles[:-1] if self.chance(0.6)]
        arguments = listed(
            function.name, flow.handles[-1], self.second(inputs), f"id={last!r}", function.options
        )
        yield f"{last} = {flow.name}.add({arguments})"
        flow.handles.append(last)
        return flow

    def second(self, inputs, method="add"):
        """Write the argument `y` so that it holds these inputs."""
        if not inputs:
            return ""
        by_key = listed(*(f"{key}: {each}" for key, each in enumerate(inputs)))
        value = self.pick(inputs[0], f"[{listed(*inputs)}]", f"({listed(*inputs)},)", f"{{{by_key}}}")
        keyword = self.pick(f"y={value}", f"kwargs={{'y': {value}}}")
        # A map warns of a second sequence, which its user may expect to be zipped.
        return self.pick(value, keyword) if method == "add" else keyword
