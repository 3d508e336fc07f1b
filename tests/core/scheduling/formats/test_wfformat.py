"""Recorded workflows: what the file says is what the workflow has."""

import copy
import json
import time

import pytest

from agentflow.core.scheduling import TaskDependencyGraph, Workflow
from agentflow.errors import CycleInWorkflow, DuplicateTask, InvalidConfig, MissingDependency

TRACE = {
    "name": "small",
    "schemaVersion": "1.5",
    "workflow": {
        "specification": {
            "tasks": [
                {"id": "c", "name": "join", "parents": ["a", "b"], "children": [], "inputFiles": ["f"]},
                {"id": "a", "name": "left", "parents": [], "children": ["c"]},
                {"id": "b", "name": "right", "parents": [], "children": ["c"]},
            ],
            "files": [{"id": "f", "sizeInBytes": 3}],
        },
        "execution": {
            "makespanInSeconds": 9,
            "executedAt": "2020",
            "tasks": [
                {"id": "a", "runtimeInSeconds": 2, "coreCount": 8, "memoryInBytes": 10**9, "priority": 5},
                {"id": "b", "runtimeInSeconds": 0.5},
                {"id": "c", "runtimeInSeconds": 1, "command": {"program": "join"}},
            ],
        },
    },
}


def trace(change):
    made = copy.deepcopy(TRACE)
    change(made)
    return made


def specified(made):
    return made["workflow"]["specification"]["tasks"]


def test_ids_dependencies_and_runtimes_are_the_file_s():
    flow = Workflow.from_wfformat(TRACE, scale=0)
    assert {task: node.dependencies for task, node in flow.tasks.items()} == {
        "c": ("a", "b"),
        "a": (),
        "b": (),
    }
    assert [node.estimated_duration_secs for node in flow.tasks.values()] == [1, 2, 0.5]
    assert [node.name for node in flow.tasks.values()] == ["join", "left", "right"]
    assert TaskDependencyGraph.from_workflow(flow).critical_path().tasks == ["a", "c"]


def test_what_was_recorded_of_another_machine_is_no_demand():
    node = Workflow.from_wfformat(TRACE, scale=0).tasks["a"]
    assert node.metadata == {"coreCount": 8, "memoryInBytes": 10**9, "priority": 5}
    assert (node.resources, node.requires, node.priority.name) == ({}, {}, "MEDIUM")


def test_a_task_sleeps_its_seconds_times_the_scale():
    slept = []
    flow = Workflow.from_wfformat(TRACE, scale=0.5, sleep=slept.append)
    for call in flow.calls.values():
        call.fn(*call.args)
    assert slept == [0.5, 1.0, 0.25]
    assert Workflow.from_wfformat(TRACE, scale=0).calls == {}
    assert Workflow.from_wfformat(TRACE).calls["a"].fn is time.sleep
    assert Workflow.from_wfformat(TRACE).calls["a"].args == (0.002,)


def test_a_task_that_took_no_time_does_nothing():
    made = trace(lambda t: t["workflow"]["execution"]["tasks"][0].update(runtimeInSeconds=0))
    assert list(Workflow.from_wfformat(made, scale=1, sleep=print).calls) == ["c", "b"]


def test_a_trace_without_an_execution_has_no_durations():
    made = trace(lambda t: t["workflow"].pop("execution"))
    assert {
        n.estimated_duration_secs for n in Workflow.from_wfformat(made, scale=1, sleep=print).tasks.values()
    } == {0.0}


@pytest.mark.parametrize("keep", ["parents", "children"])
def test_either_direction_of_the_edges_is_enough(keep):
    drop = {"parents": "children", "children": "parents"}[keep]
    made = trace(lambda t: [task.pop(drop) for task in specified(t)])
    assert Workflow.from_wfformat(made, scale=0).tasks["c"].dependencies == ("a", "b")


@pytest.mark.parametrize(
    ("change", "says", "silent"),
    [
        (lambda t: specified(t)[1].update(children=[]), "c", "a"),
        (lambda t: specified(t)[0].update(parents=["b"]), "a", "c"),
    ],
)
def test_parents_and_children_that_disagree_are_refused_with_the_edge(change, says, silent):
    with pytest.raises(
        InvalidConfig, match=rf"small: '{says}' lists an edge from 'a' to 'c', and '{silent}'"
    ):
        Workflow.from_wfformat(trace(change), scale=0)


def test_what_may_be_missing_may_be_missing():
    unrecorded = {
        "workflow": {
            "specification": {"tasks": [{"id": "a"}, {"id": "b", "parents": ["a"], "children": None}]}
        }
    }
    flow = Workflow.from_wfformat(unrecorded, scale=1)
    assert {task: node.dependencies for task, node in flow.tasks.items()} == {"a": (), "b": ("a",)}
    assert flow.calls == {}
    made = trace(lambda t: t["workflow"]["execution"]["tasks"][0].update(runtimeInSeconds=None))
    made["workflow"]["execution"]["tasks"].append({"id": "of no task", "runtimeInSeconds": 3})
    made["workflow"]["execution"]["machines"] = [{"nodeName": "host"}]
    assert Workflow.from_wfformat(made, scale=0).tasks["a"].estimated_duration_secs == 0.0


def test_names_may_repeat_and_ids_may_hold_anything():
    made = trace(lambda t: [task.update(name="same") for task in specified(t)])
    assert list(Workflow.from_wfformat(made, scale=0).tasks) == ["c", "a", "b"]
    odd = "NFCORE:ALIGN/step (1)#2"
    unrecorded = {"workflow": {"specification": {"tasks": [{"id": odd, "name": "x"}]}}}
    assert list(Workflow.from_wfformat(unrecorded, scale=0).tasks) == [odd]


def with_files(t):
    specified(t)[0].update(inputFiles=["left", "right", "given", "joined"], outputFiles=["joined"])
    specified(t)[1].update(outputFiles=["left"])
    specified(t)[2].update(outputFiles=["right"])


def test_where_nothing_is_said_of_edges_the_files_say_who_waits_for_whom():
    made = trace(with_files)
    for task in specified(made):
        del task["parents"], task["children"]
    assert Workflow.from_wfformat(made, scale=0).tasks["c"].dependencies == ("a", "b")


def test_empty_lists_of_edges_say_that_there_are_none():
    made = trace(with_files)
    for task in specified(made):
        task.update(parents=[], children=[])
    assert {node.dependencies for node in Workflow.from_wfformat(made, scale=0).tasks.values()} == {()}


OLDER = {
    "name": "old",
    "schemaVersion": "1.4",
    "workflow": {
        "makespanInSeconds": 4,
        "executedAt": "2020",
        "tasks": [
            {
                "name": "one_ID01",
                "id": "ID01",
                "runtimeInSeconds": 2,
                "cores": 4,
                "parents": [],
                "children": ["two_ID02"],
            },
            {
                "name": "two_ID02",
                "id": "ID02",
                "runtimeInSeconds": 1,
                "parents": [],
                "files": [
                    {"link": "input", "name": "f", "sizeInBytes": 1},
                    {"link": "output", "name": "g", "sizeInBytes": 1},
                ],
            },
            {"name": "three_ID03", "id": "ID03", "runtimeInSeconds": 1, "parents": ["one_ID01", "ID02"]},
        ],
    },
}


def test_a_trace_of_schema_1_4_is_read_too():
    flow = Workflow.from_wfformat(OLDER, scale=0)
    assert {task: node.dependencies for task, node in flow.tasks.items()} == {
        "one_ID01": (),
        "two_ID02": ("one_ID01",),
        "three_ID03": ("one_ID01", "two_ID02"),
    }
    assert [node.estimated_duration_secs for node in flow.tasks.values()] == [2, 1, 1]
    assert flow.tasks["one_ID01"].metadata == {"coreCount": 4}
    assert flow.tasks["two_ID02"].metadata == {"inputFiles": ["f"], "outputFiles": ["g"]}


def test_an_older_trace_without_edges_has_those_of_its_files():
    def file(link, name):
        return {"link": link, "name": name, "sizeInBytes": 1}

    tasks = [
        {"name": "one", "runtimeInSeconds": 1, "parents": [], "files": [file("output", "f")]},
        {"name": "two", "runtimeInSeconds": 1, "parents": [], "files": [file("input", "f")]},
    ]
    flow = Workflow.from_wfformat({"schemaVersion": "1.4", "workflow": {"tasks": tasks}}, scale=0)
    assert flow.tasks["two"].dependencies == ("one",)


def test_older_ones_call_tasks_jobs_and_names_may_repeat_there_too():
    jobs = [
        {"name": "step", "id": "ID1", "runtime": 2.5},
        {"name": "step", "id": "ID2", "runtime": 1, "parents": ["ID1"]},
        {"name": "end", "runtime": 1, "parents": ["ID2"]},
    ]
    flow = Workflow.from_wfformat({"schemaVersion": "1.2", "workflow": {"jobs": jobs}}, scale=0)
    assert {task: node.dependencies for task, node in flow.tasks.items()} == {
        "ID1": (),
        "ID2": ("ID1",),
        "end": ("ID2",),
    }
    assert flow.tasks["ID1"].estimated_duration_secs == 2.5


def test_a_byte_order_mark_and_not_a_number_are_no_reason_to_refuse_a_file(tmp_path):
    made = trace(lambda t: t["workflow"]["execution"]["tasks"][0].update(avgCPU=float("nan")))
    path = tmp_path / "odd.json"
    path.write_bytes(b"\xef\xbb\xbf" + json.dumps(made).encode())
    assert len(Workflow.from_wfformat(path)) == 3


def test_a_file_is_read_and_named(tmp_path):
    path = tmp_path / "trace-001.json"
    path.write_text(json.dumps(trace(lambda t: t.pop("name"))))
    assert Workflow.from_wfformat(path, scale=0).name == "trace-001"
    assert Workflow.from_wfformat(str(path), scale=0, name="mine").name == "mine"


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda t: t.pop("workflow"), InvalidConfig),
        (lambda t: t["workflow"].pop("specification"), InvalidConfig),
        (lambda t: t["workflow"].update(specification=[]), InvalidConfig),
        (lambda t: specified(t).append({"name": "no id"}), InvalidConfig),
        (lambda t: specified(t).append({"id": 7}), InvalidConfig),
        (lambda t: specified(t)[1].update(children=["nobody"]), InvalidConfig),
        (lambda t: specified(t)[1].update(parents=["nobody"]), MissingDependency),
        (
            lambda t: specified(t)[1].update(parents=["c"]) or specified(t)[0].update(children=["a"]),
            CycleInWorkflow,
        ),
        (lambda t: specified(t)[1].update(parents="c"), InvalidConfig),
        (lambda t: specified(t)[1].update(parents=[{"id": "c"}]), InvalidConfig),
        (
            lambda t: (
                specified(t)[1].update(inputFiles=[1])
                or [(x.pop("parents"), x.pop("children")) for x in specified(t)]
            ),
            InvalidConfig,
        ),
        (lambda t: specified(t).append(specified(t)[0]), DuplicateTask),
        (lambda t: t["workflow"]["execution"]["tasks"][0].update(runtimeInSeconds=-1), InvalidConfig),
        (lambda t: t["workflow"]["execution"]["tasks"][0].update(runtimeInSeconds="2"), InvalidConfig),
    ],
)
def test_a_trace_that_cannot_be_is_refused(change, error):
    with pytest.raises(error):
        Workflow.from_wfformat(trace(change), scale=0)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (
            lambda t: t["workflow"].update(execution=[1]),
            r"workflow\.execution is \[1\], and must be an object",
        ),
        (
            lambda t: t["workflow"].pop("specification"),
            r"workflow\.specification is missing, and must be an",
        ),
        (
            lambda t: specified(t).append({"name": "x"}),
            r"the id of workflow\.specification\.tasks\[3\] is missing;",
        ),
        (
            lambda t: t["workflow"]["execution"]["tasks"][1].update(id=["b"]),
            r"the id of workflow\.execution\.tasks\[1\] is \['b'\]; give it one that is text",
        ),
        (
            lambda t: t["workflow"]["execution"]["tasks"][0].update(runtimeInSeconds=10**400),
            r"runtimeInSeconds of 'a' is 10+; write a number ≥ 0, or leave it out",
        ),
        (
            lambda t: specified(t)[1].update(children=["nobody"]),
            r"'a' has a child 'nobody', .* add it, or remove it",
        ),
    ],
)
def test_what_is_refused_is_named_with_its_place_and_what_to_do(change, message):
    with pytest.raises(InvalidConfig, match=message):
        Workflow.from_wfformat(trace(change), scale=0)


@pytest.mark.parametrize("wrong", [{"parents": 3}, {"parents": [{"id": "a"}]}, {"files": 3}, {"files": [3]}])
def test_an_older_trace_that_cannot_be_is_refused_too(wrong):
    with pytest.raises(InvalidConfig, match="of 'one'"):
        Workflow.from_wfformat({"workflow": {"tasks": [{"name": "one", **wrong}]}}, scale=0)


def test_a_file_that_is_no_trace_is_refused_by_name(tmp_path):
    for text in ("no json", "[]", "{}"):
        path = tmp_path / "odd.json"
        path.write_text(text)
        with pytest.raises(InvalidConfig, match="odd"):
            Workflow.from_wfformat(path)
    with pytest.raises(FileNotFoundError):
        Workflow.from_wfformat(tmp_path / "absent.json")


@pytest.mark.parametrize("scale", [-1, float("nan"), float("inf"), "fast", True])
def test_a_scale_is_a_number_from_zero(scale):
    with pytest.raises(InvalidConfig):
        Workflow.from_wfformat(TRACE, scale=scale)


def test_every_recorded_workflow_passes_through_plain_data(wfinstances):
    for path in sorted(wfinstances.glob("*.json")):
        flow = Workflow.from_wfformat(path)
        again = Workflow.from_dict(json.loads(json.dumps(flow.to_dict())))
        assert again.to_dict() == flow.to_dict(), path.name


def test_runtimes_under_ids_that_no_task_has_are_refused_with_both_lists():
    made = trace(
        lambda t: [task.update(id=task["id"].upper()) for task in t["workflow"]["execution"]["tasks"]]
    )
    with pytest.raises(
        InvalidConfig, match="'A', 'B', 'C', which are not among the tasks, and not 'c', 'a', 'b'"
    ) as refused:
        Workflow.from_wfformat(made, scale=0)
    assert refused.value.unrecorded == ("c", "a", "b")


def test_a_path_may_begin_at_home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "trace.json").write_text(json.dumps(TRACE))
    assert len(Workflow.from_wfformat("~/trace.json")) == 3


@pytest.mark.parametrize(
    ("right", "wrong"),
    [("parents", "parent"), ("execution", "Execution"), ("runtimeInSeconds", "runtime_in_seconds")],
)
def test_a_misspelt_optional_field_is_refused_with_the_right_one(right, wrong):
    text = """{"workflow": {"specification": {"tasks": [{"id": "a"}, {"id": "b", "parents": ["a"]}]},
        "execution": {"tasks": [{"id": "a", "runtimeInSeconds": 2}]}}}"""
    with pytest.raises(InvalidConfig, match=f"no field '{wrong}'; did you mean '{right}'"):
        Workflow.from_wfformat(text.replace(right, wrong))
