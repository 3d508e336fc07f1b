"""The things that a user does with a cluster. A program interleaves a few of them.

A scene takes the `Writer` and yields steps. Other scenes run between its steps, and shrinking removes any of them, so
statements that are only right together, such as waiting for a run and then editing its input, form one step.
"""

import random
import sys

from writer import CATCHING, RATE_LIMIT, TRAITS, listed

SCENES = {}
"""Each scene with its weight."""

RULES = ("all_success", "all_done", "all_failed", "none_failed", "none_failed_min_one_success")
EARLY_RULES = ("one_success", "one_failed", "always")


def scene(weight):
    def register(function):
        SCENES[function] = weight
        return function

    return register


def read(w, run, *handles, ways=()):
    """Read a run in one to three ways."""
    ways = [
        *ways,
        *(f"show_intermediate(lambda: {run}.result({each}))" for each in handles),
        f"show_intermediate(lambda: {run}.results(errors={w.pick('raise', 'skip', 'return')!r}))",
        f"show(lambda: {run}.wait().ok)",
        f"show({run}.exception)",
        f"{run}.explain();",
        f"show_some({run}.values_so_far())",
        f"audit_tables({run})",
    ]
    yield from w.rng.sample(ways, w.pick(0, 1, 2))
    end = repr(handles[-1]) if handles else ""
    source = w.pick(run, run, run, f"cluster.attach({run}.id)", f"asyncio.run(awaited({run}))")
    yield f"show(lambda: {source}.result({end}))"


def map_readers(run):
    return [
        f"show(lambda: list({run}))",
        f"show(lambda: {{task: outcome({run}.result, task) for task in {run}.as_completed()}})",
        f"show(lambda: {{each.task: outcome(each.result) for each in af.as_completed({run})}})",
    ]


def any_flow(w, *, without=(), lines=(), leaf=None):
    def define(wrap):
        return w.task(
            returns=wrap.format(w.value("n")), without=without, lines=lines if w.chance(0.5) else ()
        )

    return w.flow(define, leaf=leaf or w.argument)


def any_work(w, *, without, lines=()):
    """Define a call, a map or a workflow. Return its submission without the closing bracket, and its handles."""
    if w.chance(0.5):
        flow = yield from any_flow(w, without=without, lines=lines, leaf=w.data)
        return f"cluster.submit({flow.name}", flow.handles
    f = yield from w.task(without=without, lines=lines)
    call = f"cluster.submit({f.name}, {w.data()}" if w.chance(0.33) else w.mapping(f, w.items())
    return listed(call, w.options(f)), []


# --- ways to submit ---------------------------------------------------------------------------------------


@scene(3)
def single_calls(w):
    for _ in range(w.pick(1, 2, 3)):
        f, run = (yield from w.task()), w.name("run")
        key = w.maybe(f"idempotency_key={run!r}", 0.15)
        step = f"{run} = cluster.submit({listed(f.name, w.argument(), w.options(f), key)})"
        yield f"{step}\n{step}" if key else step
        w.outputs.append(run)
    yield from read(w, run)


@scene(1)
def loop_of_calls(w):
    f, runs = (yield from w.function()), w.name("runs")
    if w.chance(0.5):
        yield f"{runs} = [cluster.submit({listed(f.name, 'i', w.argument(), f.options)}) for i in range(8)]"
        yield f"show(lambda: unordered(outcome(run.result) for run in af.as_completed({runs})))"
    else:
        yield f"{runs} = {w.data()}\nfor i in range(12):\n    {runs} = cluster.submit({listed(f.name, runs, f.options)})"
        yield f"show({runs}.result)"


@scene(4)
def plain_map(w):
    f, run = (yield from w.task()), w.name("run")
    shared = w.pick("", "", f"y={w.value(0)}", *(f"y={each}" for each in w.outputs[-1:]))
    call = w.mapping(f, w.items(), "" if shared else w.maybe("range(100)", 0.5))
    yield f"{run} = {listed(call, shared, w.options(f))})"
    w.outputs.append(run)
    yield from read(w, run, ways=map_readers(run))


@scene(2)
def chunked_map(w):
    lines = TRAITS["fails"] if w.chance(0.4) else ()
    f, run = (yield from w.function(lines=lines, without=["awaits"])), w.name("run")
    shared = w.pick("", "", f"y={w.value(0)}", *(f"y={each}" for each in w.outputs[-1:]))
    call = w.maybe(f"cluster.apply({f.name}, make('frame', 11, 7).x", 0.2) or w.mapping(f, w.items())
    yield f"{run} = {listed(call, shared, w.options(f))}, chunksize={w.pick(2, 3, 50)})"
    w.outputs.append(run)
    yield from w.rng.sample(
        [f"show({run}.result)", f"show(lambda: list({run}))", f"show({run}.exception)"], 2
    )


@scene(0.7)
def wide_map(w):
    """Threads get slots beyond their default number, for as long as the calls last."""
    if w.on in ("threads", "auto"):
        option = f"max_running={w.pick(17, 24)}"
        f = yield from w.function(lines=["time.sleep(0.05)"], returns="n", option=option)
        run = w.name("run")
        yield f"{run} = {listed(w.mapping(f, 'range(60)'), w.options(f))})"
        yield from read(w, run)


@scene(5)
def workflow(w):
    flow, run = (yield from any_flow(w)), w.name("run")
    kept, last = w.pick(*flow.handles), flow.handles[-1]
    keep = w.pick("", "", "", "keep=True", "keep=False", f"keep=[{kept}]")
    yield f"{run} = cluster.submit({listed(flow.name, keep)})"
    w.outputs.append(f"{run}.output({last})")
    if keep in ("", "keep=True"):
        yield from read(w, run, *flow.handles)
    else:
        yield f"show(lambda: {run}.result({last if keep == 'keep=False' else kept}))"


@scene(1.5)
def many_returned_workflows(w):
    """There are enough short tasks for batches, which must keep the workflows apart."""
    f = yield from w.function(is_plain=True)
    line = f"inner.add(digest, inner.map({f.name}, range(n, n + {w.pick(7, 20)}), id='part'), id='last')"
    outer = yield from w.function(
        lines=["inner = af.Workflow('inner')", line], returns="inner", is_plain=True
    )
    yield f"show(cluster.map({outer.name}, range(8)).result)"


@scene(0.5)
def scheduled(w):
    flow, run = (yield from any_flow(w, leaf=w.data)), w.name("run")
    yield (
        f"schedule = cluster.schedule({flow.name}, cron='0 0 29 2 *', name={run!r})\n"
        f"{run} = schedule.submit(2e9)\nschedule.stop()"
    )
    yield from read(w, run, *flow.handles)


@scene(0.2)
def long_table(w):
    name = w.name("ratio")
    yield f"def {name}(row):\n    return 100_000 // (row - 5)"
    count = w.pick(9_999, 10_000)
    rows = f"make('frame', {count}, 0).x"
    yield f"show(lambda: digest(dict(cluster.apply({name}, {rows}).results(errors='skip'))))"


@scene(1)
def trigger_rules(w):
    f = yield from w.function(
        lines=[
            "if n % 3 == 1: raise af.TaskSkipped('nothing')",
            "if n % 3 == 2: raise ArithmeticError(f'bad {n}.')",
        ]
    )
    g, flow, run = (yield from w.function()), w.name("flow"), w.name("run")
    yield f"{flow} = af.Workflow('rules')"
    handles = [w.name("t") for _ in range(3)]
    for each in handles:
        yield f"{each} = {flow}.add({listed(f.name, w.data(), f'id={each!r}', f.options)})"
    for rule in w.rng.sample(RULES + EARLY_RULES, 3):
        inputs = f"[{listed(*w.rng.sample(handles, 2))}]"
        if rule in EARLY_RULES:  # what such a task would receive depends on timing
            inputs = f"{rule!r}, after={inputs}"
        yield f"{flow}.add({listed(g.name, inputs, f'id={rule!r}, when={rule!r}', g.options)})"
    yield f"{run} = cluster.submit({flow})"
    yield f"show_intermediate(lambda: {run}.results(errors='return'))"


@scene(3)
def apply_to_rows(w):
    f = yield from w.function(returns="n")
    run, frame = w.name("run"), f"make('frame', {w.pick(1, 4, 5, 11, 12, 25)}, 7)"
    ways = [
        listed(f.name, frame, f.options),
        listed(f.name, f"{frame}.to_dict('records')", f.options),
        listed(f.name, f"{frame}.x", f.options),
    ]
    if not f.source.startswith("async"):
        ways += [
            f"lambda row: {f.name}(row.copy()), {frame}, axis=1",
            f"lambda row: {f.name}(int(row.x), int(row['y'])), {frame}, axis=1",
            f"lambda group: {f.name}(group.x.tolist()), {frame}.groupby('y')",
        ]
    yield f"{run} = cluster.apply({listed(w.pick(*ways), w.maybe(CATCHING))})"
    readers = [
        f"show(lambda: rows_of({run}))",
        f"show({run}.result)",
        f"show({run}.exception)",
        *map_readers(run),
    ]
    yield from w.rng.sample(readers, 2)
    yield f"show(lambda: {run}.results(errors={w.pick('skip', 'return')!r}))"


@scene(2)
def stream(w):
    f = yield from w.task()
    items = f"[{w.value('i % 9')} for i in range({w.pick(0, 3, 20)})]"
    items = w.pick(items, f"(each for each in {items})")
    call = (
        f"cluster.imap({listed(f.name, items, w.maybe(f'buffersize={w.pick(1, 2, 5)}', 0.5), w.options(f))}"
    )
    yield w.pick(f"show(lambda: drain({call})))", f"show(lambda: unordered(drain({call}, ordered=False))))")


@scene(1)
def executor(w):
    f = yield from w.function()
    g = yield from w.function(is_plain=True)
    yield (
        f"with cluster.as_executor({f.options}) as pool:\n"
        f"    futures = [pool.submit({f.name}, each) for each in {w.items()}]\n"
        "show(lambda: [outcome(future.result) for future in futures])"
    )
    yield f"with cluster.as_executor() as pool:\n    show(lambda: list(pool.map({g.name}, {w.items()}, chunksize={w.pick(1, 3)})))"


@scene(1)
def other_libraries(w):
    # Their own sequential schedulers, which are the oracle here, do not copy arguments.
    f = (yield from w.function(is_plain=True, without=["writes"])).name
    yield w.pick(
        "import joblib\nwith cluster.as_joblib():\n"
        f"    show(lambda: joblib.Parallel()(joblib.delayed({f})(each) for each in {w.items()}))",
        "import dask\nwith cluster.as_dask():\n"
        f"    show(dask.delayed({f})([dask.delayed({f})(i) for i in range(5)]).compute)",
    )


@scene(1)
def nested_submission(w):
    # Only a thread can reach the cluster, and a function that does cannot be cached.
    if w.executor in ("threads", "auto") and not w.has_cache:
        inner = yield from w.function(is_plain=True)
        outer = yield from w.function(is_plain=True, returns=f"cluster.map({inner.name}, [n, x]).result()")
        yield f"show(cluster.map({outer.name}, range(5)).result)"


# --- what tasks share -------------------------------------------------------------------------------------


@scene(2)
def many_writers(w):
    line = w.pick("y += x", "y[x] = n", "y[::-1].sort()", "np.add(y, 1, out=y)")
    f = yield from w.function(lines=[line, "n += int(y.sum() + y[0]) % 1000"], without=["fails"])
    data, run = w.name("data"), w.name("run")
    yield f"{data} = make('array', {w.pick(20, 5_000, 40_000)}, 1)"
    source = w.pick(data, f"cluster.submit(lambda x: x + 1, {data})")
    yield f"{run} = cluster.map({listed(f.name, f'range({w.pick(2, 4, 5, 9)})', f'y={source}', f.options)})"
    yield f"scribble({data})"
    yield f"show(lambda: [{run}.result(), {data}.copy()])"


@scene(1)
def late_readers(w):
    """A result is stored before any of its readers is known."""
    f, run = (yield from w.function(lines=["scribble(y)"])), w.name("run")
    value = w.pick(w.value(1), "make('split', 5_000, 1)")
    yield f"{run} = cluster.submit(lambda: {value}).wait()"
    yield f"for i in range(7):\n    show(cluster.submit({listed(f.name, 'i', run, f.options)}).result)"
    yield f"show({run}.result)"


@scene(0.5)
def draws_after_a_seed(w):
    """A seed that stayed in each worker process would make them all draw the same numbers."""
    # On threads, as in a loop, the seeds of other scenes carry over and may repeat.
    if w.executor not in ("threads", "auto"):
        yield (
            "cluster.map(roll, [7] * 6, cache=False).wait()\n"
            "show(lambda: len(set(cluster.map(lambda _: random.random(), range(12), cache=False).result())))"
        )


@scene(1)
def lookup_table(w):
    name, table = w.name("look_up"), w.name("table")
    yield f"def {name}(x, y):\n    y[x % 3].append(x)\n    return y[x % 3], y.get(x), x in y, len(y)"
    yield f"{table} = make('dict', {w.pick(4, 40, 1100)}, 0)"
    for _ in range(2):
        yield f"show(cluster.map({name}, range(7), y={table}).result)"
        yield f"{table}[1].append(5)"
    yield (
        f"def {name}(x, y):\n    return [key for key, row in y.items() if row is x]\n"
        f"show(cluster.map({name}, [{table}[2], {table}[0], [1]], y={table}).result)"
    )


@scene(0.5)
def lost_write(w):
    name = w.name("record")
    call = w.pick(f"submit({name}, 1, {{}})", f"map({name}, range(3), y={{}})")
    value = w.pick("x", "len(y)")
    yield f"def {name}(x, y):\n    y[x] = {value}\nwith refused('{name}() writes to its argument'):\n    cluster.{call}.wait()"


@scene(0.5)
def charts(w):
    yield "import matplotlib.pyplot as plt"
    lines = [
        "plt.figure(figsize=(0.3, 0.3))\nplt.axis('off')\ntime.sleep(0.002)\nplt.plot([0, n % 7, 3, n % 5])",
        "plt.savefig(f'{HERE}/{n}.raw')\nplt.close()",
    ]
    f = yield from w.function(lines=lines, returns="digest(Path(f'{HERE}/{n}.raw').read_bytes())")
    # `result` alone would raise at the first failure, while the other tasks still read the settings.
    draw = f"show(cluster.map({listed(f.name, 'range(3)', f.options)}).wait().result)"
    yield draw
    yield f"with plt.rc_context({{'lines.linewidth': {w.pick(3, 5)}}}):\n    {draw}"


# --- doing it again ---------------------------------------------------------------------------------------


@scene(3)
def fix_and_retry(w):
    helper, run = w.name("validate"), w.name("run")
    typo = "if n % 2: raise ArithmeticError(f'typo {n}.')"
    yield f"def {helper}(n):\n    {typo}"
    steps = []
    line = w.pick(typo, f"{helper}(n)")
    submission, handles = yield from recorded(any_work(w, without=["fails"], lines=[line]), steps)
    yield f"{run} = {submission})"
    yield from read(w, run, *handles)
    fixes = [step.replace(typo, "pass") for step in steps if typo in step] or [f"def {helper}(n):\n    pass"]
    retries = [f"{run}.retry({w.maybe('failed_only=False', 0.2)})"]
    if w.chance(0.3):
        retries.insert(0, f"interrupt(cluster, {run}.retry, {moment(w)})")
        retries.insert(1, f"{run}.retry().wait()")
    if w.chance(0.4):
        f, reader = (yield from w.task(without=["fails"])), w.name("run")
        source = f"{run}.output({listed(*handles[-1:])})"
        fixes.insert(0, f"{reader} = cluster.submit({listed(f.name, source, f.options)}).wait()")
        retries.append(f"show({reader}.retry().result)")
    yield "\n".join([f"{run}.wait()", *fixes, *retries])
    yield from read(w, run, *handles)


def recorded(generator, steps):
    """Yield from a generator, and also append its steps to a list."""
    while True:
        try:
            steps.append(next(generator))
        except StopIteration as end:
            return end.value
        yield steps[-1]


@scene(4)
def random_values(w):
    """Tasks draw other numbers at each call, and every result lists the draws that it was derived from."""
    helper, run = w.name("validate"), w.name("run")
    yield f"def {helper}(n):\n    if n % 4: raise ArithmeticError(f'typo {{n}}.')"
    count = 0

    def define(wrap):
        nonlocal count
        count += 1
        lines = ["draws = draws_in(x, y)"]
        if count == 1 or w.chance(0.2):
            lines.append(f"draws.append((f'call {count}.{{n}}.{{digest(n, x, y)}}', uuid.uuid4().hex))")
        elif w.chance(0.4):
            lines.append(f"{helper}(n)")
        value = w.pick(w.value("n"), "make('bytes', 700, n)")
        return w.task(lines=lines, returns=wrap.format(f"Drawn([n, {value}], draws)"), without=["fails"])

    flow = yield from w.flow(define, leaf=lambda: w.value(0))
    keep = w.maybe("keep=False", 0.2)
    yield f"{run} = cluster.submit({listed(flow.name, keep)})"
    again = w.pick(f"{run}.retry()", f"{run} = cluster.submit({flow.name}, reuse={run})")
    yield f"{run}.wait()\ndef {helper}(n):\n    pass\n{again}"
    if w.chance(0.5):
        tasks = w.pick("failed_only=False", *(f"tasks=[{each}]" for each in flow.handles))
        yield f"if {run}.wait().ok:\n    {run}.retry({tasks})"
    yield f"show(lambda: {run}.result({flow.handles[-1]}))"
    yield f"show_some({run}.wait().values_so_far())"
    if not keep:
        yield from read(w, run, *flow.handles)


@scene(1)
def random_length(w):
    """A task returns another number of items at each call, and the last task sees whether they all belong together."""
    draw, agree, flow, run = map(w.name, ("draw", "agree", "flow", "run"))
    yield f"def {draw}():\n    return [uuid.uuid4().hex * 99 for _ in range(uuid.uuid4().int % 4 + 1)]"
    yield f"def {agree}(x, y):\n    raise ArithmeticError('typo')"
    yield (
        f"{flow} = af.Workflow('sample')\n"
        f"drawn = {flow}.add({draw}, id='drawn')\n"
        f"each = {flow}.map(lambda x: x.upper(), drawn, id='each')\n"
        f"{flow}.add({agree}, each, {flow}.add(lambda x: ''.join(x), drawn, id='all'), id='last')\n"
        f"{run} = cluster.submit({flow}).wait()"
    )
    again = w.pick("", ".wait().retry(tasks=['drawn'])", ".wait().retry(failed_only=False)")
    yield f"def {agree}(x, y):\n    return ''.join(x) == y.upper()\nshow({run}.retry(){again}.result)"


@scene(1)
def known_results(w):
    # On threads, an initializer changes the program's globals after the first submission, so `reuse=` sees an edit.
    f, run = (yield from w.function(is_plain=True, without=["reads what the initializer set"])), w.name("run")
    call = f"cluster.map({f.name}, [{w.value('i')} for i in range(4)]"
    yield (
        f"observe(cluster)\n{run} = {call}).wait()\n"
        f"with nothing_called({f.name}):\n"
        f"    show({listed(call, w.maybe(f'reuse={run}', 0.3 if w.has_cache else 1))}).result)"
    )
    yield f"show(lambda: {run}.rerun('{f.name}[2]'))"


@scene(4)
def edit_and_repeat(w):
    name, run = w.name("INPUT"), w.name("run")
    write_file = f"{name} = f'{{HERE}}/{name}.txt'\nPath({name}).write_text('VALUE')"
    inputs = [
        (f"{name} = VALUE", f"n += {name}"),
        (f"def {name}():\n    return VALUE", f"n += {name}()"),
        (f"class {name}:\n    rate = VALUE", f"n += {name}().rate"),
        (f"{name} = {{'rates': [VALUE]}}", f"n += sum(each for each in {name}['rates'])"),
        (write_file, f"n += int(Path({name}).read_text())"),
        (write_file, f"n += int(Path(af.File({name})).read_text())"),
        (write_file, f"with open({name}) as file: n += int(file.read())"),
        (write_file, f"n += int(Path(HERE, {name.lower()!r}.upper() + '.txt').read_text())"),
    ]
    if sys.platform == "linux":  # only the watch of folders sees this file
        inputs.append((write_file, f"n += int(subprocess.getoutput(f'cd {{HERE}}; f={name}; cat $f.txt'))"))
    if w.sees_environment:
        inputs.append((f"os.environ[{name!r}] = 'VALUE'", f"n += int(os.getenv({name!r}))"))
    edit, line = w.pick(*inputs)
    yield edit.replace("VALUE", "1")
    submission, handles = yield from any_work(w, without=(), lines=[line])
    yield f"{run} = {submission})"
    for _ in range(w.pick(1, 2)):
        again = f"{run} = {listed(submission, w.maybe(f'reuse={run}', 0.6))})"
        if edit.startswith("def") or edit == write_file:
            again = w.pick(again, f"{run}.retry(failed_only=False)")
        yield "\n".join([f"{run}.wait()", edit.replace("VALUE", w.pick("1", "2", "3")), again])
        yield from read(w, run, *handles)


# --- disturbances -----------------------------------------------------------------------------------------


def moment(w):
    return w.pick(f"calls={int(2 ** w.rng.uniform(2, 14))}", f"waits={w.pick(1, 1, 2, 3)}")


def pause(w):
    return f"time.sleep({w.pick(0, 0.002, 0.01, 0.03)})"


@scene(3)
def urgent_run(w):
    """The slots are full, so the leader recalls tasks that wait for admission and the rest of batches."""
    line = w.pick("time.sleep(0.002)", "n += sum(range(50_000)) % 7")
    f = yield from w.function(lines=[line], returns="n", without=["awaits"])
    g = yield from w.function(option="priority='urgent'")
    other, handles = yield from any_work(w, without=(), lines=[line])
    long, run, urgent = w.name("run"), w.name("run"), w.name("run")
    steps = [
        f"{long} = {listed(w.mapping(f, 'range(100)'), w.options(f), w.maybe('chunksize=2'))})",
        f"{run} = {other})",
        # Batches are formed once the first calls have been timed.
        f"list(zip(range({w.pick(1, 8, 20)}), {long}.as_completed()))",
        f"{urgent} = {listed(w.mapping(g, f'range({w.pick(1, 3, 20)})'), w.options(g))})",
        f"{long}.explain(), {run}.explain(), {urgent}.explain();",
    ]
    yield "\n".join(steps)
    yield from read(w, urgent)
    yield f"show({long}.result)"
    yield from read(w, run, *handles)


@scene(1)
def forced_lock(w):
    # A task waits for the program's own lock, so it can only end if the lock is taken away.
    key, run = repr(w.name("key")), w.name("run")
    steps = [
        f"with contextlib.suppress(LockLost), cluster.lock({key}):",
        f"{run} = cluster.submit(digest, 1, locks=[{key}])",
        f"show(lambda: cluster.force_release({key}, 'stuck'))",
        f"show({run}.result)",
        "show(lambda: cluster.force_release('unknown'))",
    ]
    yield "\n    ".join(steps)


@scene(2)
def cancel(w):
    (submission, handles), run = (yield from any_work(w, without=["fails"])), w.name("run")
    steps = [
        f"{run} = {submission})",
        pause(w),
        w.maybe(f"interrupt(cluster, {run}.cancel, {moment(w)})\n") + f"{run}.cancel()",
        f"{run}.explain()",
        f"show_some({run}.wait().values_so_far())",
    ]
    yield "\n".join([*steps, w.pick(f"{run}.retry()", f"{run} = {submission}, reuse={run})")])
    yield from read(w, run, *handles)


@scene(3)
def changed_priority(w):
    (submission, handles), run = (yield from any_work(w, without=())), w.name("run")
    steps = [f"{run} = {submission})"]
    for _ in range(w.pick(1, 3)):
        priority = w.pick("low", "medium", "high", "urgent")
        steps += [pause(w), f"{run}.reprioritize({priority!r}, {w.pick('None', *handles)});"]
    yield "\n".join(steps)
    yield from read(w, run, *handles)


@scene(2)
def keyboard_interrupt(w):
    (submission, handles), run = (yield from any_work(w, without=["fails"])), w.name("run")
    yield f"interrupt(cluster, lambda: {submission}).wait(), {moment(w)})"
    yield f"{run} = {submission})"
    yield f"interrupt(cluster, lambda: {run}.results(errors='skip'), calls={int(2 ** w.rng.uniform(0, 8))})"
    yield from read(w, run, *handles)


@scene(1)
def interrupted_stream(w):
    f = yield from w.function(is_plain=True)
    results = f"list(cluster.imap({f.name}, {w.items()}, buffersize=4))"
    yield f"interrupt(cluster, lambda: {results}, {moment(w)})"
    yield f"show(lambda: {results})"


@scene(2)
def dropped_references(w):
    (submission, handles), run = (yield from any_work(w, without=())), w.name("run")
    f = yield from w.function()
    yield w.pick(f"{submission});", f"{submission}).wait().release()")
    source = f"{submission}).output({listed(*handles[-1:])})"
    yield f"{run} = cluster.submit({listed(f.name, source, f.options)})"
    yield "gc.collect()"
    yield f"show({run}.result)\ndel {run}"


@scene(0.7)
def abandoned_call(w):
    gate = f"Path(HERE, {w.name('gate')!r})"
    yield (
        f"{gate}.unlink(missing_ok=True)\n"
        f"show(cluster.submit(wait_for, {gate}, timeout=0.02, cache=False).result)\n"
        f"{gate}.touch()\n"
        "for i in range(2000):\n    print('row', i, flush=True)"
    )


@scene(4)
def node_fault(w):
    (submission, handles), run = (yield from any_work(w, without=())), w.name("run")
    worker, master = "'worker-1'", w.pick("cluster.leader or 'master-1'", f"'master-{w.masters}'")
    masters = [f"master-{number + 1}" for number in range(w.masters)]
    crash = ("cluster.kill(node)", "cluster.restart(node)")
    faults = [
        (master, *crash),
        (worker, "cluster.drain(node)", "cluster.resume(node)"),
        (w.pick(worker, master), "cluster.pause(node)", "cluster.resume(node)"),
        (w.pick(worker, master), "cluster.slow(node, 5)", "cluster.slow(node, 0)"),
        (worker, f"cluster.partition([node], {masters})", "cluster.heal()"),
        ("'master-1'", f"cluster.partition([node], {[*masters[1:], 'worker-1']})", "cluster.heal()"),
    ]
    if w.kills_left:
        w.kills_left -= 1
        faults += [(worker, *crash)] * 3
        faults.append((worker, "cluster.mark_unhealthy(node, 'too hot')", "cluster.resume(node)"))
        faults.append(
            (
                "cluster.add_worker(max_tasks=1)",
                pause(w),
                f"cluster.remove_worker(node, drain={w.chance(0.5)})",
            )
        )
    node, begin, end = w.pick(*faults)
    outage = f"time.sleep({w.pick(0, 0.02, 0.4)})"
    yield "\n".join(
        [f"{run} = {submission})", pause(w), f"node = {node}", begin, outage, f"{run}.explain()", end]
    )
    yield from read(w, run, *handles)


def talking_tasks(w):
    """Tasks ask an agent about a value in the store. No result may be cached or reused after that has changed."""
    line = "n += asker.request('doubler', store.get('term'), timeout_ms=60_000).result()"
    yield (
        "store, asker = cluster.client('store'), cluster.agent('asker')\n"
        "cluster.agent('doubler').on(lambda message: 2 * message.content);"
    )
    f, run = (yield from w.function(lines=[line], returns="n")), w.name("run")
    call = listed(w.mapping(f, "range(4)"), w.options(f))
    yield f"store.set('term', 1)\n{run} = {call}).wait()"
    yield from read(w, run)
    yield f"store.set('term', 2)\nshow({listed(call, w.maybe(f'reuse={run}', 0.5))}).wait().result)"


# --- calls in several places ------------------------------------------------------------------------------


def competing_tasks(seed):
    """Submit tasks that reserve what others use. It has its own generator, so the other scenes do not depend on it."""
    rng = random.Random(f"competing {seed}")
    yield "cluster.add_worker('large', max_tasks=3, resources={'memory': 8})"
    runs = []
    for number in range(rng.choice([3, 4, 5])):
        name = f"competitor{number}"
        options = listed(
            f"locks={rng.choice([['left'], ['right'], ['left', 'right']])}",
            rng.choice(["", "resources={'memory': 1 + i * 7 % 11 / 2}", "max_running=1", RATE_LIMIT]),
            rng.choice(["", "priority='low'", "priority='urgent'"]),
        )
        yield (
            f"def {name}(x):\n    with called(HERE, {name!r}, x) as n:\n"
            f"        time.sleep({rng.choice([0, 0.002, 0.01])})\n        return n"
        )
        runs.append(f"[cluster.submit({name}, i, {options}) for i in range({rng.choice([2, 6, 12])})]")
    yield (
        "crowd = [cluster.submit(digest, i, resources={'memory': 8 - i * 5 % 23 / 3}) for i in range(20)]\n"
        f"crowd += {' + '.join(runs)}\n"
        "[run.explain() for run in crowd[::4]];"
    )
    yield "show(lambda: [run.result() for run in crowd])"


def assigned_after_submission(w):
    """Each map sees a global as it was at its submission. Only `executor="threads"` shares the program's own."""
    name, runs = w.name("LEVEL"), w.name("runs")
    first, edit, line = w.pick(
        ("0", f"{name} = level", f"n += {name}"),
        ("{'rates': [0]}", f"{name}['rates'][0] = level", f"n += {name}['rates'][0]"),
        ("make('array', 40_000, 0)", f"{name}[-1] = level", f"n += int({name}[-1])"),
        ("make('record', 3, 0)", f"{name}.rows[0] = level", f"n += {name}.rows[0]"),
        ("lambda: 0", f"{name} = lambda level=level: level", f"n += {name}()"),
    )
    yield f"{name} = {first}"
    f = yield from w.function(lines=[line], returns="n", is_plain=True)
    option = w.executor_option(("processes", "auto"))
    call = listed(w.mapping(f, f"range({w.pick(3, 40, 90)})"), option, w.maybe("chunksize=2"))
    yield (
        f"{runs} = []\nfor level in (1, 2):\n    {edit}\n    {runs}.append({call}))\n"
        f"level = 3\n{edit}\nshow(lambda: [run.result() for run in {runs}])"
    )


def relay(w):
    """One function makes every stage of a graph, and each stage draws its own executor."""
    f, flow, run = (yield from w.function(is_plain=True)), w.name("flow"), w.name("run")
    yield f"{flow} = af.Workflow('relay')"
    handles, items = [w.name("t") for _ in range(3)], f"range({w.pick(2, 30)})"
    for each in handles:
        yield f"{each} = {flow}.map({listed(f.name, items, f'id={each!r}', w.executor_option())})"
        items = each
    handles.append(last := w.name("t"))
    yield f"{last} = {flow}.add({listed(f.name, items, f'id={last!r}', w.executor_option())})"
    yield f"{run} = cluster.submit({flow})"
    yield from read(w, run, *handles)


MOVING_SCENES = (assigned_after_submission, relay)
"""The scenes that most programs on "auto" and "mixed" have, besides the others."""


# --- workers that outlive a program -----------------------------------------------------------------------


def second_program(w):
    (submission, handles), run = (yield from any_work(w, without=())), w.name("run")
    yield (
        "with neighbour(cluster):\n"
        f"    {run} = {submission})\n"
        "    show(cluster.map(has_module, ['only_next_door'] * 4, cache=False).result)\n"
        f"    {run}.wait()"
    )
    yield from read(w, run, *handles)


def changed_surroundings(w):
    runs = [w.name("run") for _ in range(w.pick(1, 2, 3))]
    for run in runs:
        yield (
            f"os.environ['GENERATED_STAGE'] = {w.pick('trial', run)!r}\n"
            f"os.makedirs(folder := {w.pick('trial', run)!r}, exist_ok=True)\n"
            "with contextlib.chdir(folder):\n"
            f"    {run} = cluster.map(whereabouts, range(3), cache=False)"
        )
    yield from (f"show({run}.result)" for run in runs)


def data_on_dask(w):
    held = [w.name("held") for _ in range(2)]
    # Dask cannot unpickle a `toolbox.Record` in a worker that is running a call with another `toolbox`.
    without = ["record"] if second_program in w.shared_scenes else []
    for number, each in enumerate(held):
        yield f"{each} = put_on_dask({w.value(number, without)}, {w.pick('scatter', 'submit')!r})"
    flow, run = (yield from any_flow(w, leaf=lambda: w.pick(*held, f"[{listed(*held)}]"))), w.name("run")
    yield f"{run} = cluster.submit({flow.name})"
    f, mapped = (yield from w.task()), w.name("run")
    yield f"{mapped} = cluster.map({listed(f.name, f'[{listed(*held)}] * 3', f'y={held[0]}', w.options(f))})"
    yield from read(w, run, *flow.handles)
    yield from read(w, mapped)
    box = w.name("Box")
    yield (
        f"class {box}:\n    def __init__(self, content):\n        self.content = content\n"
        f"boxed = put_on_dask({box}({w.value(2, without)}), 'scatter')\n"
        f"show(cluster.submit(lambda box: [type(box) is {box}, box.content], boxed, cache=False).result)"
    )
    yield f"show(lambda: digest(get_from_dask([{listed(*held)}])))"


SHARED_SCENES = {"home": [second_program, changed_surroundings], "dask": [second_program, data_on_dask]}
"""The scenes that half of the programs in these places have, besides the others."""
