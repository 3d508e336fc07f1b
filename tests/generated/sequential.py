"""The oracle: agentflow's public interface as a plain loop. A program gets this module in place of `agentflow`.

A submission makes its calls at once, in order, each with a deep copy of its arguments. Nothing is cached, reused or
freed. A cluster also notes what the program has done that allows a real one to make other numbers of calls.
"""

import asyncio
import concurrent.futures
import contextlib
import copy
import dataclasses
import functools
import inspect
import io
import pathlib
import types

File = pathlib.Path
Backoff = dict

ROWS_SUFFIX = "_rows"
"""A map with `batch_size=` has a function with this suffix, which calls the one without it on each row."""

_attempt = types.SimpleNamespace(task="", number=0, progress=lambda done, total: None)


class Failure(Exception):
    """The outcome of a task without a result. A real error must match one of the `causes`; a skip has none.

    A cause is the class of an exception, and its message.
    """

    def __init__(self, state, causes):
        super().__init__(state, causes)
        self.state, self.causes = state, causes


class Returned(Failure):
    """A failure as a value. A real cluster must give the function's own exception for it."""


class NotYet(Exception):
    def __init__(self, wait_secs):
        super().__init__()


class TaskSkipped(Exception):
    pass


class Missing:
    pass


class Results(dict):
    """Outcomes by task id. A real run has at least the `required` ones: it may reuse a task without those that it added."""

    def __init__(self, outcomes, required):
        super().__init__(copy.deepcopy(outcomes))
        self.required = self.keys() & required


def once_per_process(function):
    loader = functools.cache(function)
    loader.release = loader.cache_clear
    return loader


def current_task():
    return _attempt


def as_completed(runs):
    if isinstance(runs, Run):
        return [
            types.SimpleNamespace(task=task, result=lambda task=task: runs.result(task))
            for task in runs.as_completed()
        ]
    return runs


@dataclasses.dataclass(eq=False)
class Handle:
    """A task or a map of a workflow, or with `key` a part of its result."""

    id: str
    key: int | None = None

    def __getitem__(self, key):
        return Handle(self.id, key)


@dataclasses.dataclass
class Node:
    function: object
    args: tuple
    options: dict
    is_map: bool


class Workflow:
    def __init__(self, name):
        self.nodes = {}

    def add(self, function, *args, **options):
        self.nodes[options["id"]] = Node(function, args, options, is_map=False)
        return Handle(options["id"])

    def map(self, function, *args, **options):
        if "batch_size" in options:
            function = function.__globals__[function.__name__.removesuffix(ROWS_SUFFIX)]
        self.nodes[options["id"]] = Node(function, args, options, is_map=True)
        return Handle(options["id"])


@dataclasses.dataclass
class Output:
    """A task of any run, as an argument."""

    run: object
    task: object

    def __deepcopy__(self, memo):
        return self


class Zipped(tuple):
    """The arguments of one call of a map over several iterables."""


def is_triggered(rule, outcomes):
    succeeded = sum(not isinstance(each, Failure) for each in outcomes)
    failed = sum(bool(each.causes) for each in outcomes if isinstance(each, Failure))
    rules = {
        "all_success": succeeded == len(outcomes),
        "all_failed": failed == len(outcomes),
        "one_success": succeeded > 0,
        "one_failed": failed > 0,
        "none_failed": not failed,
        "none_failed_min_one_success": succeeded > 0 and not failed,
        "all_done": True,
        "always": True,
    }
    return rules[rule] or not outcomes


def causes_of(outcomes):
    return {cause for each in outcomes if isinstance(each, Failure) for cause in each.causes}


def gathered(outcomes):
    """Return a list of results, or one failure if any is missing."""
    if any(isinstance(each, Failure) for each in outcomes):
        return Failure("SKIPPED", causes_of(outcomes))
    return outcomes


def name_in_journal(function):
    """Return the name under which a function records its calls. A lambda that does so wraps a named function."""
    return function.__code__.co_names[0] if function.__name__ == "<lambda>" else function.__name__


def caught(outcome):
    return Returned(*outcome.args) if isinstance(outcome, Failure) else copy.deepcopy(outcome)


def value_of(outcome):
    if isinstance(outcome, Failure):
        raise outcome
    return copy.deepcopy(outcome)


class Run:
    def __init__(self, cluster, flow, reuse, return_exceptions):
        self.id, self.return_exceptions = self, return_exceptions
        self.cluster, self.nodes = cluster, copy.deepcopy(flow.nodes)
        self.returned = {}
        """What the last call of each task returned or raised."""
        self.printed = {}
        """For each task, what each of its calls printed."""
        self.tasks = {}
        self.maps = {}
        """The task ids of each map whose items are known at submission."""
        self.late_maps = {}
        """Those of the other maps, once they have items."""
        self.functions = set()
        self.evaluate(self.nodes, "")
        if reuse is not None:
            cluster.reused |= self.functions

    def __deepcopy__(self, memo):
        return self.output()

    def __iter__(self):
        return iter(self.result())

    def __await__(self):
        return asyncio.sleep(0, self).__await__()

    def evaluate(self, nodes, prefix):
        """Compute the tasks that have no outcome, and return the outcome of the last node."""
        for name, node in nodes.items():
            task = prefix + name
            self.functions.add(node.function.__name__)
            if "number" in getattr(getattr(node.function, "__code__", None), "co_names", ()):
                self.cluster.counting.add(node.function.__name__)
            self.cluster.options.setdefault(node.function.__name__, []).append(node.options)
            if node.is_map:
                self.evaluate_map(task, node, prefix)
            else:
                self.evaluate_task(task, node, node.args, prefix)
        return self.outcome(task)

    def evaluate_map(self, task, node, prefix):
        items, *shared = node.args
        if isinstance(items, Handle) and prefix + items.id in self.maps:
            items = [Output(self, each) for each in self.maps[prefix + items.id]]
        expands_later = isinstance(items, Handle)
        if expands_later:
            inputs, source = [], prefix + items.id
            items, *_ = self.resolve([items, shared, node.options], prefix, inputs)
            self.tasks[task] = gathered(inputs)
            if source in self.late_maps:  # a failed item stops only its own chain
                items = [Output(self, each) for each in self.late_maps[source]]
            elif isinstance(self.tasks[task], Failure):
                self.late_maps.pop(task, None)
                return
        ids = [f"{task}[{index}]" for index in range(len(items))]
        for each, item in zip(ids, items, strict=True):
            own = item if isinstance(item, Zipped) else [item]
            self.evaluate_task(each, node, (*own, *shared), prefix)
        has_raised = any(len(self.printed.get(each, ())) > 1 or causes_of([self.tasks[each]]) for each in ids)
        is_chunked = "chunksize" in node.options and not self.return_exceptions
        if has_raised and (is_chunked or "batch_size" in node.options):
            self.cluster.in_failed_chunks.add(node.function.__name__)
        if expands_later:
            self.tasks[task] = gathered([self.tasks[each] for each in ids])
            self.late_maps[task] = ids
        else:
            self.maps[task] = ids

    def evaluate_task(self, task, node, args, prefix):
        # A retry may not return the workflow that an earlier call did.
        for inner in [each for each in self.tasks if each.startswith(f"{task}/")]:
            del self.tasks[inner]
        inputs = []
        args, options = self.resolve([args, node.options], prefix, inputs)
        if not is_triggered(options.get("when", "all_success"), inputs):
            self.tasks[task] = Failure("SKIPPED", causes_of(inputs))
            return
        if task not in self.returned:
            self.returned[task] = self.call(task, node.function, args, options)
        outcome = self.returned[task]
        if isinstance(outcome, Workflow):
            outcome = self.evaluate(outcome.nodes, f"{task}/")
        self.tasks[task] = outcome

    def resolve(self, value, prefix, inputs):
        """Replace the handles in a value with results, and add their outcomes to `inputs`."""
        if type(value) in (list, tuple, dict):
            known, parts = len(inputs), value.items() if type(value) is dict else value
            resolved = type(value)(self.resolve(each, prefix, inputs) for each in parts)
            # Data without handles keeps its identity, since a call may reach it in two ways.
            return resolved if len(inputs) > known else value
        if not isinstance(value, Handle | Output):
            return value
        if isinstance(value, Output) and value.run.return_exceptions:
            inputs.append(None)  # it completed, whatever its calls raised
            return value.run.result(value.task)
        outcome = (
            value.run.outcome(value.task) if isinstance(value, Output) else self.outcome(prefix + value.id)
        )
        if isinstance(value, Handle) and value.key is not None:
            outcome = gathered([outcome]) if isinstance(outcome, Failure) else value_of(outcome[value.key])
            self.tasks[f"{prefix}{value.id}[{value.key}]"] = outcome
        if (
            isinstance(value, Handle)
            and isinstance(outcome, Failure)
            and (items := self.items_of(prefix + value.id))
        ):
            return self.resolve([Output(self, each) for each in items], prefix, inputs)
        inputs.append(outcome)
        if isinstance(outcome, Failure):
            return Missing()
        return outcome

    def call(self, task, function, args, options):
        # A retry uses the latest definition.
        function = getattr(function, "__globals__", {}).get(function.__name__, function)
        keywords = options.get("kwargs", {}) | {name: options[name] for name in options.keys() & {"y"}}
        retries, printed = options.get("retries", 0), self.printed.setdefault(task, [])
        if function.__name__ == "wait_for":
            return Failure("FAILED", {(Exception, f"{options['timeout']} s")})
        while True:
            _attempt.number = len(printed) + 1
            try:
                with contextlib.redirect_stdout(io.StringIO()) as output:
                    own_args, own_keywords = copy.deepcopy((args, keywords))
                    result = function(*own_args, **own_keywords)
                    return asyncio.run(result) if inspect.iscoroutine(result) else result
            except NotYet:
                continue
            except TaskSkipped:
                return Failure("SKIPPED", set())
            # Generated tasks raise only these on purpose. Any other error is the generator's.
            except (ArithmeticError, ConnectionError) as error:
                if not retries or not isinstance(error, options.get("retry_on", Exception)):
                    return Failure("FAILED", {(type(error), str(error))})
                retries -= 1
            finally:
                printed.append(output.getvalue())
                for line in printed[-1].splitlines():
                    self.cluster.lines.setdefault(line, set()).add(name_in_journal(function))

    def outcome(self, task):
        task = getattr(task, "id", task) or list(self.nodes)[-1]
        if task in self.maps:
            return gathered([self.tasks[each] for each in self.maps[task]])
        return self.tasks[task]

    def items_of(self, task):
        return self.maps.get(task) or self.late_maps.get(task)

    def output(self, task=None):
        return Output(self, task)

    def result(self, task=None):
        task = getattr(task, "id", task) or list(self.nodes)[-1]
        read = caught if self.return_exceptions else value_of
        if items := self.items_of(task):
            return [read(self.tasks[each]) for each in items]
        return read(self.outcome(task))

    def exception(self):
        if self.ok:
            return None
        if len(self.nodes) > 1:  # any of the final tasks may be the first
            return caught(gathered(list(self.tasks.values())))
        return next(caught(self.tasks[each]) for each in self.as_completed() if causes_of([self.tasks[each]]))

    def results(self, errors="raise"):
        if self.return_exceptions and errors != "skip":
            return Results({task: caught(each) for task, each in self.tasks.items()}, self.as_completed())
        if errors == "raise":
            value_of(gathered(list(self.tasks.values())))
        return Results(self.tasks, self.as_completed()) if errors == "return" else self.values_so_far()

    def values_so_far(self):
        values = {task: each for task, each in self.tasks.items() if not isinstance(each, Failure)}
        return Results(values, self.as_completed())

    def as_completed(self):
        return [task for name in self.nodes for task in self.maps.get(name, [name])]

    @property
    def ok(self):
        return not causes_of(self.tasks.values())

    def wait(self):
        return self

    def explain(self):
        pass

    def release(self):
        pass

    def reprioritize(self, priority, tasks=None):
        pass

    def cancel(self):
        self.cluster.cancelled |= self.functions

    def retry(self, *, failed_only=True, tasks=None):
        if failed_only and not tasks:
            self.returned = {
                task: each for task, each in self.returned.items() if not isinstance(each, Failure)
            }
        else:
            self.returned = {}
        self.evaluate(self.nodes, "")
        self.cluster.retried |= self.functions
        if tasks or not failed_only:  # the loop has repeated everything, which a real run need not
            self.cluster.may_skip |= self.functions
        return self

    def rerun(self, task):
        del self.returned[task]
        self.cluster.unshown |= self.functions  # the reader makes the call, which prints to its stdout
        self.evaluate(self.nodes, "")
        return self.result(task)


class Cache:
    def __init__(self, folder, max_age):
        self.folder, self.max_age = folder, max_age


class Cluster:
    leader = "master-1"

    def __init__(self, initializer=None, initargs=(), **settings):
        self.has_initializer = initializer is not None
        if initializer:
            initializer(*initargs)
            settings.pop("cache", None)  # it cannot see what an initializer sets up
        self.settings = settings
        self.by_key, self.store, self.handlers = {}, {}, {}
        self.locked = set()
        self.options = {}
        """For each function's name, the task options of each of its uses."""
        self.reused, self.cancelled, self.retried = set(), set(), set()
        """The names of the functions in runs with `reuse=`, in cancelled runs, and in retried runs."""
        self.may_skip = set()
        """The names of the functions of which a real cluster may not have been asked for every call."""
        self.in_failed_chunks = set()
        """The names of the functions that raised under `chunksize=` or `batch_size=`, which ends or repeats other calls."""
        self.counting = set()
        """The names of the functions that read the number of their attempt."""
        self.unkept = set()
        """The names of the functions in runs that were told to free results."""
        self.lines = {}
        """The lines that calls have printed, each with the names of their functions."""
        self.unshown = set()
        """The names of the functions whose output a real cluster may not show."""
        self.lost_worker = False

    def client(self, name):
        return types.SimpleNamespace(get=self.store.get, set=self.store.__setitem__)

    def agent(self, name):
        def request(to, content, timeout_ms):
            reply = self.handlers[to](types.SimpleNamespace(content=content))
            return types.SimpleNamespace(result=lambda: reply)

        return types.SimpleNamespace(
            request=request, on=lambda handler: self.handlers.update({name: handler})
        )

    def submit(
        self, work, *args, reuse=None, keep=True, idempotency_key=None, return_exceptions=False, **options
    ):
        if not isinstance(work, Workflow):
            function, work = work, Workflow("call")
            work.add(function, *args, id=function.__name__, **options)
        key = idempotency_key or object()
        if key not in self.by_key:
            self.by_key[key] = Run(self, work, reuse, return_exceptions)
        if keep is not True:
            self.unkept |= self.by_key[key].functions
        return self.by_key[key]

    def map(self, function, *iterables, reuse=None, return_exceptions=False, **options):
        flow = Workflow("map")
        rows = zip(*iterables, strict=False)
        # An iterator may refill what it has yielded. Other items are copied with the keywords, which may be the same objects.
        if not all(isinstance(each, list) for each in iterables):
            rows = map(copy.deepcopy, rows)
        items = [Zipped(row) for row in rows]
        flow.map(function, items, id=function.__name__.strip("<>"), **options)
        return self.submit(flow, reuse=reuse, return_exceptions=return_exceptions)

    def starmap(self, function, rows, **options):
        return self.map(function, *zip(*map(copy.deepcopy, rows), strict=True), **options)

    def apply(self, function, rows, *, axis=None, **options):
        if axis == 1:
            return self.map(function, [row for _, row in rows.iterrows()], **options)
        if isinstance(rows, list):
            return self.map(function, [row["x"] for row in rows], [row["y"] for row in rows], **options)
        if type(rows).__name__ == "DataFrame":
            return self.map(function, rows.x, rows.y, **options)
        if type(rows).__name__ == "DataFrameGroupBy":
            return self.map(function, [group for _, group in rows], **options)
        return self.map(function, rows, **options)

    def imap(self, function, *iterables, **options):
        run = self.map(function, *iterables, **options)
        return map(run.result, run.as_completed())

    def as_executor(self, **options):
        return Executor(self, options)

    def as_joblib(self):
        import joblib

        return joblib.parallel_config(backend="sequential")

    def as_dask(self):
        import dask

        return dask.config.set(scheduler="synchronous")

    def schedule(self, work, *, cron, name):
        return types.SimpleNamespace(submit=lambda due: self.submit(work), stop=self.ignore)

    @contextlib.contextmanager
    def lock(self, key):
        self.locked.add(key)
        yield
        self.locked.discard(key)

    def force_release(self, key, reason=None):
        was_held = key in self.locked
        self.locked.discard(key)
        return was_held

    def attach(self, run):
        return run

    def kill(self, node, *, drain=False):
        self.lost_worker |= node.startswith("worker") and not drain

    def ignore(self, *args, **kwargs):
        """Stand in for a call that changes neither a result nor the number of calls."""

    def mark_unhealthy(self, node, error):
        self.kill(node)

    remove_worker = kill
    drain = restart = pause = resume = partition = heal = slow = shutdown = ignore

    def add_worker(self, *args, **kwargs):
        return "worker"


class Executor(concurrent.futures.Executor):
    def __init__(self, cluster, options):
        self.cluster, self.options = cluster, options

    def submit(self, function, /, *args, **kwargs):
        return self.cluster.submit(function, *args, **kwargs, **self.options)

    def map(self, function, *iterables, chunksize=1):
        return self.cluster.imap(function, *iterables, **self.options)
