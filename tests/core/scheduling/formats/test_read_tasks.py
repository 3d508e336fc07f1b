"""Tasks as people describe them: understood as they were meant, or refused with the task, the field and a way out."""

import contextlib
import csv
import io
import json
import tomllib

import networkx as nx
import numpy as np
import pandas as pd
import pytest

from agentflow.core.scheduling import (
    Backoff,
    TaskDependencyGraph,
    TaskNode,
    TaskPriority,
    TriggerRule,
    Workflow,
)
from agentflow.errors import AgentflowError, DuplicateTask, InvalidConfig, MissingDependency


def load(path, rows=0):
    return path


def table(text):
    return pd.read_csv(io.StringIO(text))


def dependencies(flow):
    return {task: node.dependencies for task, node in flow.tasks.items()}


CHAIN = {"load": (), "clean": ("load",), "report": ("load", "clean")}


@pytest.mark.parametrize(
    "tasks",
    [
        {"load": None, "clean": ["load"], "report": ("load", "clean")},
        {"load": {}, "clean": {"after": "load"}, "report": {"depends_on": ["load", "clean"]}},
        Workflow(tasks=CHAIN).tasks,
        table('task,after\nload,\nclean,load\nreport,"load, clean"\n'),
        table("Task,Depends On\nload,\nclean,load\nreport,load;clean\n"),
        table("id,dependencies\nload,[]\nclean,['load']\nreport,\"['load', 'clean']\"\n"),
        table("after,task\n,load\nload,clean\nload,report\nclean,report\n"),
        table("task,after\nload,\nclean,load\nreport,load clean\n").set_index("task"),
        table("task,after\n load ,\n,\nclean,load\nreport , load; clean\n,\n"),
        table('task,after\nload,\nclean,load\nreport,"load, clean"\n').to_dict("records"),
        list(csv.DictReader(io.StringIO('id,after,retries\nload,,\nclean,load,\nreport,"load,clean",\n'))),
        pd.DataFrame({"after": [[], ["load"], ["load", "clean"]]}, index=list(CHAIN)),
        nx.DiGraph([("load", "clean"), ("load", "report"), ("clean", "report")]),
    ],
)
def test_one_graph_may_be_described_in_many_ways(tasks):
    flow = Workflow(tasks=tasks)
    flow.validate()
    assert dependencies(flow) == CHAIN
    assert TaskDependencyGraph(tasks).get_execution_order() == list(CHAIN)


def test_a_workflow_is_a_graph_already():
    flow = Workflow(tasks=CHAIN)
    assert TaskDependencyGraph(flow).dependencies("report") == ["load", "clean"]
    with pytest.raises(InvalidConfig, match="already"):
        Workflow(tasks=flow)


@pytest.mark.parametrize("tasks", ["build", b"build", 7, True])
def test_what_is_not_a_list_of_tasks_is_not_taken_apart(tasks):
    for make in (
        lambda: Workflow(tasks=tasks),
        lambda: TaskDependencyGraph(tasks),
        lambda: Workflow.from_dict({"tasks": tasks}),
    ):
        with pytest.raises(InvalidConfig, match="list of tasks"):
            make()


def test_a_table_s_cells_are_settings_and_empty_ones_are_none():
    flow = Workflow(tasks=table("id,after,duration,retries,priority,group\n1,,2.5,,High,\n2,1,,2,,gpu\n"))
    assert flow.tasks["1"] == TaskNode("1", priority=TaskPriority.HIGH, estimated_duration_secs=2.5)
    assert flow.tasks["2"] == TaskNode("2", dependencies=["1"], retries=2, group="gpu")
    spans = pd.DataFrame({"task": ["a", "b"], "duration": pd.to_timedelta([1, None], "m")})
    assert [node.estimated_duration_secs for node in Workflow(tasks=spans).tasks.values()] == [60.0, 1.0]


def test_a_setting_given_twice_is_refused_with_its_task():
    with pytest.raises(InvalidConfig, match="task 'b' has both 'after' and 'needs'"):
        Workflow.from_dict({"tasks": ["a", {"id": "b", "after": "a", "needs": "a"}]})


def test_a_lock_may_be_a_word_and_several_are_a_list():
    flow = Workflow(tasks=table("id,locks\na,etl\nb,\n"))
    assert [node.locks for node in flow.tasks.values()] == [("etl",), ()]
    with pytest.raises(InvalidConfig, match="task 'a': locks='etl, db'"):
        Workflow.from_dict({"tasks": {"a": {"locks": "etl, db"}}})


def test_tables_own_measured_seconds_can_be_the_next_estimate():
    runs = pd.DataFrame({"task": ["a", "b"], "run_s": [2, 4]})
    flow = Workflow()
    for row in runs.itertuples():
        flow.add(load, row.task, id=row.task, duration=row.run_s, retries=runs.run_s.max())
    assert [type(node.estimated_duration_secs) for node in flow.tasks.values()] == [int, int]


def test_a_file_written_by_hand_is_read():
    text = """
    name = "etl"
    [[tasks]]
    id = "load"
    fn = "load"
    args = ["data.csv"]
    kwargs = {rows = 3}
    duration = 2
    [[tasks]]
    id = 2
    needs = "load"
    priority = "High"
    when = "all-done"
    retries = "3"
    [[tasks]]
    id = "report"
    depends_on = ["load", 2]
    backoff = {base_secs = 1}
    retry_on = "OSError"
    timeout = 30
    group = ""
    """
    flow = Workflow.from_dict(tomllib.loads(text), functions={"load": load})
    assert dependencies(flow) == {"load": (), "2": ("load",), "report": ("load", "2")}
    assert flow["load"](*flow.calls["load"].args) == "data.csv"
    assert flow.calls["load"].kwargs == {"rows": 3}
    second, report = flow.tasks["2"], flow.tasks["report"]
    assert (second.priority, second.when, second.retries) == (TaskPriority.HIGH, TriggerRule.ALL_DONE, 3)
    assert (report.backoff, report.retry_on, report.timeout_secs, report.group) == (
        Backoff(1),
        OSError,
        30,
        None,
    )


@pytest.mark.parametrize(
    ("slip", "said"),
    [
        ({"dependancies": ["first"]}, "no field 'dependancies'; did you mean 'dependencies'"),
        ({"colour": "red"}, "no field 'colour'; it can have id, name, after"),
        ({"dependencies": "first"}, r"write \['first'\]"),
        ({"retries": "two"}, "retries='two'.*whole number"),
        ({"retries": True}, "retries=True.*whole number"),
        ({"duration": "5 min"}, "duration='5 min': duration must be a number of seconds"),
        ({"timeout": 0}, "timeout=0: timeout must be > 0"),
        ({"priority": "hihg"}, "did you mean 'high'"),
        ({"priority": "very high"}, "low, medium, high, urgent"),
        ({"when": "al_done"}, "did you mean 'all_done'"),
        ({"state": "done"}, "COMPLETED"),
        ({"backoff": {"initial": 2}}, "backoff has no field 'initial'.*base_secs"),
        ({"retry_on": "ValueErorr"}, "ValueErorr"),
        ({"resources": "gpu"}, r"resources=\{'gpu': 1\}"),
        ({"metadata": "x"}, "metadata must be a dict"),
        ({"after": "first", "needs": "first"}, "both 'after' and 'needs'"),
        ({"call": "math.sqrt"}, "call='math.sqrt'"),
        ({"call": {"args": [1]}}, "has no 'fn'"),
        ({"call": {"fn": "load", "args": "data.csv"}}, r"write \['data.csv'\]"),
        ({"call": {"fn": "load", "kwargs": [1]}}, "kwargs must be a dict"),
        ({"call": {"fn": "load", "arg": [1]}}, "no field 'arg'; did you mean 'args'"),
        ({"call": {"fn": "laod"}}, "did you mean 'load'"),
        ({"call": {"fn": "math.sqrt"}}, "module:sqrt"),
        ({"call": {"fn": {"$ref": 7}}}, "cannot be read: \\$ref needs text"),
        ({"fn": "load", "call": {"fn": "load"}}, "put it into 'call'"),
    ],
)
def test_a_slip_is_answered_with_the_task_and_what_is_allowed(slip, said):
    data = {"tasks": [{"id": "first"}, {"id": "second", **slip}, {"id": "third"}]}
    with pytest.raises(InvalidConfig, match=said) as refused:
        Workflow.from_dict(data, functions={"load": load})
    assert "second" in str(refused.value) or "tasks[1]" in str(refused.value)


@pytest.mark.parametrize(
    ("data", "said"),
    [
        ("flow.json", "read the file first"),
        ({"steps": []}, "'steps' where tasks should be"),
        ({"tasks": [{"after": "b"}]}, r"tasks\[0\] has no 'id'"),
        ({"tasks": [{"id": True}]}, "put it in quotes"),
        ({"tasks": [], "maps": [{}]}, "a map must be a dict"),
        ({"tasks": [], "maps": [{"id": "m"}]}, "a map must be a dict"),
    ],
)
def test_data_without_tasks_say_what_is_missing(data, said):
    with pytest.raises(InvalidConfig, match=said):
        Workflow.from_dict(data)


def test_a_missing_dependency_is_named_with_the_one_that_was_meant():
    with pytest.raises(MissingDependency, match="did you mean 'load'"):
        Workflow(tasks=[("load", []), ("clean", ["laod"])]).validate()


def test_an_option_is_refused_by_the_word_under_which_it_was_given():
    with pytest.raises(InvalidConfig, match="task 'load': duration='long': duration must be") as refused:
        Workflow().add(load, 1, duration="long")
    assert (refused.value.field, refused.value.task) == ("estimated_duration_secs", "load")


def test_the_attributes_of_nodes_are_settings_under_the_words_of_add():
    graph = nx.DiGraph([("load", "plot")])
    graph.nodes["load"].update(
        duration=np.timedelta64(3, "s"), retries=np.int64(2), label="Load it", weight=7
    )
    graph.nodes["plot"].update(retries=float("nan"), priority="URGENT")
    flow = Workflow.from_networkx(graph)
    first = flow.tasks["load"]
    assert (first.estimated_duration_secs, first.retries, first.name) == (3.0, 2, "Load it")
    assert first.metadata == {"label": "Load it", "weight": 7}
    assert (flow.tasks["plot"].retries, flow.tasks["plot"].priority) == (0, TaskPriority.URGENT)
    graph.nodes["load"]["group"] = 1
    with pytest.raises(InvalidConfig, match=r"'load'.*rename it"):
        Workflow.from_networkx(graph)


def test_an_edge_list_s_empty_cells_are_not_a_task():
    edges = table("after,task\n2,3\n,1\n1,2\n")
    graph = nx.from_pandas_edgelist(edges, "after", "task", create_using=nx.DiGraph)
    assert dependencies(Workflow.from_networkx(graph)) == {"2": ("1",), "3": ("2",), "1": ()}


@pytest.mark.parametrize("graph", [[("a", "b")], "a", None])
def test_what_is_not_a_graph_is_told_how_to_become_one(graph):
    with pytest.raises(InvalidConfig, match="DiGraph"):
        Workflow.from_networkx(graph)


def test_two_rows_that_say_different_things_of_a_task_are_refused():
    with pytest.raises(DuplicateTask):
        Workflow(tasks=table("task,retries\na,1\na,2\n"))


RELEASED = """{"name": "etl", "tasks": [
 {"id": "load", "priority": "high", "retries": 2, "backoff": {"base_secs": 1, "factor": 2.0, "max_secs": 60.0, "jitter": 0.0},
  "retry_on": {"$tuple": [{"$ref": "builtins:OSError"}]}, "metadata": {"owner": "ann"},
  "call": {"fn": {"$ref": "builtins:sorted"}, "args": [{"$tuple": [3, 1]}], "kwargs": {"reverse": true}}},
 {"id": "abs[0]", "call": {"fn": {"$ref": "builtins:abs"}, "args": [-1]}},
 {"id": "late", "dependencies": ["load"], "when": "all_done", "timeout_secs": 5, "locks": ["key"], "resources": {"gpu": 1},
  "call": {"fn": {"$ref": "builtins:abs"}, "args": [{"$task": "load"}]}},
 {"id": "sum", "dependencies": ["late", "abs[0]"], "estimated_duration_secs": 7,
  "call": {"fn": {"$ref": "builtins:len"}, "args": [{"$dict": [["$x", {"$map": "late"}], [1, {"$map": "abs"}]]}]}}],
 "maps": [{"id": "abs", "items": ["abs[0]"]}, {"id": "late", "over": {"$task": "load"}}]}"""


def test_a_workflow_written_by_the_first_release_opens_whole_and_is_written_alike():
    data = json.loads(RELEASED)
    flow = Workflow.from_dict(data)
    assert flow.calls["load"].kwargs == {"reverse": True}
    assert flow.tasks["load"].retry_on == (OSError,)
    assert flow.calls["sum"].args == ({"$x": flow["late"], 1: flow["abs"]},)
    assert json.loads(json.dumps(flow.to_dict())) == data


def test_every_refusal_is_one_of_ours():
    odd = [None, 7, True, "x", [], [1], {}, {"x": 1}, float("nan"), object()]
    for field in (
        "id",
        "after",
        "dependencies",
        "call",
        "args",
        "kwargs",
        "fn",
        "priority",
        "duration",
        "retries",
        "timeout",
        "backoff",
        "when",
        "resources",
        "requires",
        "locks",
        "retry_on",
        "metadata",
        "state",
        "group",
        "name",
    ):
        for value in odd:
            with contextlib.suppress(AgentflowError):
                Workflow.from_dict({"tasks": [{"id": "a", field: value}], "maps": []})


@pytest.mark.parametrize(
    ("more", "said"),
    [
        ({"retries": 3}, "no field 'retries'; that is a setting of a task"),
        ({"nmae": "etl"}, "no field 'nmae'; did you mean 'name'"),
        ({"Name": "etl"}, "did you mean 'name'"),
        ({"schedule": "daily"}, "no field 'schedule'.*'x-schedule'"),
        ({7: 1}, "no field 7"),
        ({"maps": 7}, "must be a list of maps"),
        (
            {"maps": [{"id": "m", "items": [], "use": True}]},
            "map 'm' has no field 'use'; did you mean 'used'",
        ),
    ],
)
def test_an_unknown_field_beside_the_tasks_is_refused_by_name(more, said):
    with pytest.raises(InvalidConfig, match=said):
        Workflow.from_dict({"tasks": ["load"], **more})


def test_remarks_and_fields_marked_as_the_user_s_own_are_ignored():
    flow = Workflow.from_dict(
        {"$schema": "flow.json", "description": "Nightly", "x-defaults": {"retries": 3}, "tasks": ["load"]}
    )
    assert flow.to_dict() == {"name": "workflow", "tasks": [{"id": "load"}]}


def test_other_columns_of_a_table_become_metadata():
    headings = (
        "Remarks,Notes,Owner,Status,Start,Date,Description,Department,Tags,Source,Cost,Task owner,备注,#"
    )
    for heading in headings.split(","):
        text = f"task,after,{heading}\na,,slow\nb,a,\nc,a,one\nc,b,two\nd,a,same\nd,b,same\n"
        for flow in (
            Workflow(tasks=table(text)),
            Workflow.from_dict({"tasks": csv.DictReader(io.StringIO(text))}),
        ):
            found = [node.metadata for node in flow.tasks.values()]
            assert found == [{heading: "slow"}, {}, {heading: ["one", "two"]}, {heading: "same"}]


@pytest.mark.parametrize(
    "heading",
    ["Dependancies", "afer", "retires", "Priorty", "Time out", "whan", "Duration (min)", "nmae", "Function"],
)
def test_a_misspelt_column_is_refused(heading):
    with pytest.raises(InvalidConfig, match=r"has no field .*did you mean"):
        Workflow(tasks=table(f"task,Remarks,{heading}\na,slow,1\n"))


@pytest.mark.parametrize(
    ("ids", "cells", "said"),
    [
        ("abc", [None, "a", "a, b"], "'after'"),
        ([1, 2], [None, 1], "'after'"),
        ("ab", [[], ["a"]], "'after'"),
        ("a", [len], "'fn'"),
    ],
)
def test_dependencies_or_functions_under_another_heading_are_not_taken_for_remarks(ids, cells, said):
    with pytest.raises(InvalidConfig, match=f"'Uses'.*{said}"):
        Workflow(tasks=pd.DataFrame({"task": list(ids), "Uses": cells}))
