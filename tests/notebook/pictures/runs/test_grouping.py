"""A picture never misstates its graph: the laws of `grouping`, on generated workflows and on recorded ones."""

import random
import re

import networkx as nx
import pytest
from conformance import conformance_files

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.notebook.live.runs.task_graph import WIDE
from agentflow.notebook.pictures.runs.boxes import GRAPH_PX, MIN_SCALE, arrange
from agentflow.notebook.pictures.runs.flow import workflow_parts, workflow_svg
from agentflow.notebook.pictures.runs.functions import colours_of
from agentflow.notebook.pictures.runs.grouping import groupings
from agentflow.observe.status.functions import FunctionTime, function_names
from agentflow.observe.status.runs import run_status

NAMES = ["read", "parse", "score", "save", "fit", "fit2", "merge"]


def function(name, result=lambda: [1, 2, 3]):
    def call(*_):
        return result()

    call.__name__ = call.__qualname__ = name
    return call


def parts(flow):
    ids, needs = workflow_parts(flow)
    return ids, needs, function_names(flow, ids)


def shown(ids, needs, functions):
    return [(box.label, len(box.tasks)) for box in arrange(ids, needs, functions, WIDE).boxes]


def check_laws(ids, needs, functions):
    """Check every grouping, and the one that is drawn at each width."""
    longest = max(40, *map(len, ids))
    for boxes, arrows in groupings(ids, needs, functions, lambda name: len(name) <= longest):
        check_structure(boxes, arrows, needs)
        for box in boxes:
            check_label(box, ids, functions)
    for width in (328, WIDE):
        graph = arrange(ids, needs, functions, width)
        check_structure(graph.boxes, [curve[:2] for curve in graph.placed.curves], needs)
        assert graph.placed.width * graph.scale <= width + 0.01
        assert graph.placed.height * graph.scale <= GRAPH_PX + 0.01
    assert graph.scale >= MIN_SCALE


def check_structure(boxes, arrows, needs):
    assert sorted(task for box in boxes for task in box.tasks) == list(range(len(needs)))
    assert len({box.label for box in boxes}) == len(boxes)
    home = {task: i for i, box in enumerate(boxes) for task in box.tasks}
    wanted = {(home[need], home[task]) for task, before in enumerate(needs) for need in before}
    assert set(arrows) <= wanted
    drawn = nx.DiGraph(arrows)
    assert all(a == b or nx.has_path(drawn, a, b) for a, b in wanted)


def check_label(box, ids, functions):
    text, more = re.fullmatch(r"(.*?)(?: and (\d+) more)?(?: #\d+)?", box.label).groups("0")
    if len(box.tasks) == 1:
        assert ids[box.tasks[0]].endswith(text.removesuffix("/results"))
        return
    inside = {functions[task] for task in box.tasks}
    # The tasks that list and gather a map have no function. A dotted name may lose its namespace.
    names = [re.sub(r".* \((.*)\)|.*/(items|results)", r"\1", name) for name in text.split(", ")]
    meant = [{each for each in inside if f".{each}".endswith(f".{name}")} for name in names]
    assert all(meant), f"{box.label} names a function that is not among {inside}"
    if "" in inside or any(ids[task].startswith("batch") for task in box.tasks):
        assert len(inside.difference(*meant)) <= int(more)  # Each named map counts.
    else:
        assert len(names) + int(more) == len(inside)


def generated(rng):
    """Return a workflow of loops, maps, trees, rounds, tangles and returned workflows, with or without ids."""
    flow, ends = af.Workflow("generated"), [0]

    def add(fn, *inputs):
        return flow.add(fn, *inputs, id=style and style.format(fn.__name__, len(flow)))

    def inner():
        returned = af.Workflow("inner")
        returned.map(function("score"), returned.add(function("read")))
        return returned

    for _ in range(rng.randint(1, 4)):
        style = rng.choice([None, None, "{0}_{1}", "t{1}", "{1}:{0}", "x{1}y"])
        steps, size = list(map(function, rng.choices(NAMES, k=rng.randint(1, 4)))), rng.choice([2, 9, 30])
        match rng.choice(["loop", "map", "late map", "tree", "rounds", "tangle", "returned"]):
            case "loop":
                ends = rng.choices(ends, k=size)
                for at in range(size):
                    for step in steps:
                        ends[at] = add(step, ends[at])
            case "map":
                ends = list(flow.map(steps[0], rng.choices(ends, k=size), id=style and f"batch{len(flow)}"))
            case "late map":
                ends = [flow.map(steps[0], add(steps[-1], ends))]
            case "tree":
                ends = rng.choices(ends, k=size)
                while len(ends) > 1:
                    ends = [add(steps[0], ends[at : at + 2]) for at in range(0, len(ends), 2)]
            case "rounds":
                for step in steps * size:
                    ends = [add(step, ends)]
            case "tangle":
                for _ in range(3 * size):
                    ends.append(add(function(rng.choice(NAMES)), rng.choices(ends, k=3)))
            case "returned":
                ends = [add(function("plan", inner), each) for each in rng.choices(ends, k=size)]
    return flow


def executed(flow):
    run = af.Simulation(masters=1, workers=4).submit(flow).wait()
    assert run.ok
    status = run_status(progress_of(run))
    return status.ids, status.needs, status.functions


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(30), pytest.param(range(30, 400), marks=pytest.mark.long)])
def test_the_laws_hold_for_generated_workflows(seeds):
    for seed in seeds:
        print("seed", seed)
        check_laws(*executed(generated(random.Random(seed))))


def test_the_laws_hold_for_every_recorded_workflow(read):
    paths = sorted(conformance_files("wfinstances").glob("*.json"))
    assert paths
    for path in paths:
        flow = af.Workflow.from_wfformat(path)
        check_laws(*parts(flow))
        picture = read(workflow_svg(flow))
        counts = [int(each.replace(",", "")) for each in re.findall(r"×([\d,]+)", picture.words)]
        boxes = picture.root.findall(".//{*}g/{*}title")
        assert sum(counts) + len(boxes) - len(counts) == len(flow)
        assert not picture.outside()


@pytest.mark.parametrize(
    ("name", "count", "label"),
    [("rnaseq-dirt02", 62, "BBMAP_BBSPLIT"), ("soykb-chameleon-50fastq-20ch", 14, "dedup")],
)
def test_the_steps_of_a_recorded_workflow_are_told_apart(name, count, label):
    ids, needs, functions = parts(
        af.Workflow.from_wfformat(conformance_files(f"wfinstances/{name}-001.json"))
    )
    assert len(set(functions)) == count
    assert label in dict(shown(ids, needs, functions))


@pytest.mark.parametrize("files", [12, 50, 500])
@pytest.mark.parametrize(
    ("fn", "pattern", "label"),
    [(None, None, "{}"), (lambda x: x, "do {} {}", "do {}"), (abs, "{}-{}", "{} (abs)")],
)
def test_a_loop_over_files_has_a_box_for_each_step(files, fn, pattern, label):
    flow = af.Workflow("files")
    for file in range(files):
        value = file
        for name in NAMES[:4]:
            value = flow.add(fn or function(name), value, id=pattern and pattern.format(name, file))
    assert shown(*parts(flow)) == [(label.format(name), files) for name in NAMES[:4]]


def test_named_maps_of_one_function_stay_apart():
    flow = af.Workflow("maps")
    for name in "ab":
        flow.map(abs, range(50), id=name)
    assert shown(*parts(flow)) == [("a (abs)", 50), ("b (abs)", 50)]


def test_listing_and_gathering_a_returned_map_are_not_counted_as_calls():
    def plan(_):
        inner = af.Workflow("inner")
        inner.map(abs, inner.add(range, 3))
        return inner

    flow = af.Workflow("outer")
    flow.map(plan, range(10))
    assert dict(shown(*executed(flow))) == {
        "range": 10,
        "abs/items": 10,
        "abs": 30,
        "abs/results": 10,
        "plan": 10,
    }


def test_the_longest_functions_have_colours_and_keep_them_when_another_joins():
    before = colours_of(NAMES, [])
    after = colours_of(NAMES, [FunctionTime(name) for name in reversed(NAMES)], before)
    assert after == {**{name: before[name] for name in NAMES[1:6]}, "merge": before["read"]}
