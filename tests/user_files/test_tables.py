"""A table gives the result of its clean form however it was saved and read, or an error that names the cause."""

import contextlib
import csv
import io

import networkx as nx
import pandas as pd
import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

import agentflow as af
from agentflow.check import History, Operation
from agentflow.core.scheduling import TaskNode, Workflow
from agentflow.errors import AgentflowError, DuplicateTask, InvalidConfig
from agentflow.observe.tables.export import read


def frame(text, **options):
    return pd.read_csv(io.StringIO(text), **options)


def reader(text):
    return csv.DictReader(io.StringIO(text))


def dicts(text):
    return list(reader(text))


def nodes(tasks):
    return list(Workflow(tasks=tasks).tasks.values())


PLAN = [
    TaskNode("load", estimated_duration_secs=2.5, group="gpu"),
    TaskNode("plot", dependencies=["load"], estimated_duration_secs=1200, group="cpu"),
]
CLEAN = "id,after,duration,group\nload,,2.5,gpu\nplot,load,1200,cpu\n"
SAVED = {
    "a title": f"Weekly plan\n{CLEAN}",
    "a title that is a heading": f"Task\n{CLEAN}",
    "a separator line": f"sep=,\n{CLEAN}",
    "a code fence": f"```csv\n{CLEAN}```\n",
    "an empty last column": CLEAN.replace("\n", ",\n"),
    "rows that end in a separator": CLEAN.replace("pu\n", "pu,\n"),
    "an empty first column": "".join(f",{line}\n" for line in CLEAN.splitlines()),
    "a written index": ",id,after,duration,group\n0,load,,2.5,gpu\n1,plot,load,1200,cpu\n",
    "ids as a written index": CLEAN.removeprefix("id"),
    "spaces": CLEAN.replace(",", " ,\xa0").replace("\n", " \n"),
    "quotes after spaces": CLEAN.replace(",gpu", ',"gpu"').replace(",", ", "),
    "a byte order mark": f"\ufeff{CLEAN}".replace("id", '"id"'),
    "a byte order mark read as a code page": f"ï»¿{CLEAN}",
    "semicolons": CLEAN.replace(",", ";"),
    "tabs below a title": "Task\n" + CLEAN.replace(",", "\t"),
    "markdown": "|id|after|duration|group|\n|---|---|---|---|\n| load | | 2.5 | gpu |\n|plot|load|1200|cpu|\n",
    "two files in one": CLEAN.replace("plot", "id,after,duration,group\nplot"),
    "decimal commas": CLEAN.replace("2.5", '"2,5"').replace("1200", '"1.200,0"'),
    "digit groups": CLEAN.replace("1200", '"1,200"'),
}


@pytest.mark.ci_cases(20)
@pytest.mark.parametrize("read_as", [frame, reader, dicts])
@pytest.mark.parametrize("saved", SAVED)
def test_a_table_of_tasks_is_read_however_it_was_saved(saved, read_as):
    if (saved, read_as) == ("a separator line", dicts):
        with pytest.raises(InvalidConfig, match="columns were lost"):
            nodes(read_as(SAVED[saved]))
    else:
        assert nodes(read_as(SAVED[saved])) == PLAN


@pytest.mark.parametrize(
    "table",
    [
        frame(CLEAN, header=None),
        frame(CLEAN, index_col=["id", "group"]),
        frame(f"Plan,,,\n,,,\n{CLEAN}").dropna(how="all"),
        frame(f"Task,,Needs,\n{CLEAN}", header=[0, 1]),
        frame(CLEAN).convert_dtypes(),
        frame(CLEAN).assign(name=float("nan")).set_axis([4, 9]),
    ],
)
def test_the_header_is_found_wherever_pandas_put_it(table):
    assert nodes(table) == PLAN


def test_an_arrow_table_keeps_the_columns_below_a_title():
    arrow = pytest.importorskip("pyarrow.csv")
    assert nodes(arrow.read_csv(io.BytesIO(f"Plan,,,\n{CLEAN}".encode()))) == PLAN


@pytest.mark.parametrize(
    ("table", "wanted"),
    [
        (dicts("id,after\n1,\n2,1.0\n"), {"1": (), "2": ("1",)}),
        (frame('id,after\n01,\n02,\n03,"01, 02"\n'), {"1": (), "2": (), "3": ("1", "2")}),
        (frame("id,after,duration\n1,,5,\n2,1,6,\n"), {"1": (), "2": ("1",)}),
        (frame("id,after\n7,\n9,7\n", index_col="id"), {"7": (), "9": ("7",)}),
        (frame("id,after\ncafé 1,\nb,cafe\u0301\xa01\n"), {"café 1": (), "b": ("café 1",)}),
        (dicts("id,after\n01,\n1,\nb,01\n"), {"01": (), "1": (), "b": ("01",)}),
        (frame("id,after,duration\na,sum,1\nb,,1\nsum,,2\n"), {"a": ("sum",), "b": (), "sum": ()}),
        (pd.DataFrame({"after": [None, "task"]}, index=["task", "b"]), {"task": (), "b": ("task",)}),
    ],
)
def test_a_dependency_finds_its_task_although_the_id_changed_its_form(table, wanted):
    assert {node.id: node.dependencies for node in nodes(table)} == wanted


@pytest.mark.parametrize(
    ("table", "said"),
    [
        (frame("id;duration\na;0,05\nb;1,5\n"), "wrong separator.*sep=';'"),
        (frame('id;after\n"a;b";\n'), "wrong separator"),
        (reader("id;after\nb;a, task\n"), "wrong separator"),
        (frame("a,\nb,a\nid,after\n"), "rows that look like data"),
        (frame("id after\na b\n"), "spaces separate"),
        (frame('id,duration\na,"1,200"\n'), "duration='1,200' in row 0, which can mean 1.2 or 1200"),
        (frame('id,duration\na,"2,5"\nb,1.200\n'), "'1.200' in row 1"),
        (frame("id,after,\na,,\nb,a,c\n"), "'c' in column 3, which has no heading"),
        (frame("id,name,group\na,A,gpu,\n"), "index_col=False"),
        (frame("id,after,needs\na,,\nb,a,a\n"), "both 'after' and 'needs'"),
        (frame("id,duration\na,1\nb,2\nTotal,3\n"), "sums of the others"),
        (frame("id,after\na,\n# later\n"), "comment='#'"),
        (frame("load,\nplot,load\n"), "no 'id' column"),
        (frame("Tasks,after\na,\n"), "is it 'Tasks'"),
        (frame("id,duration\nNA,1\n"), "keep_default_na=False"),
        (frame("id,after\n01,\n1,\nb,01\n"), "several tasks.*dtype=str"),
        (frame("id\n1.1\n1.9\n1.10\n"), "cannot tell 1.1 from 1.10"),
        (frame("id,after\n9007199254740995,\n2,9007199254740995\n"), "lost digits"),
        (frame("a,,1\nb,a,2\nid,after,duration\nc,b,1\n"), "rows that look like data"),
        (frame("ï»¿id\ngrÃ¶ÃŸe\n"), "utf-8-sig"),
        (pd.read_csv(io.BytesIO(CLEAN.encode("utf-16")), encoding="latin-1"), "utf-16"),
    ],
)
def test_an_ambiguous_or_damaged_table_is_refused_with_the_cause(table, said):
    with pytest.raises(InvalidConfig, match=said):
        nodes(table)


def test_what_to_dict_writes_is_read_verbatim():
    flow = Workflow(tasks=[TaskNode(" a", group="x "), TaskNode("---", group="x")])
    assert Workflow.from_dict(flow.to_dict()).tasks == flow.tasks


def test_a_space_in_a_table_of_edges_does_not_make_a_second_task():
    edges = frame("after,task\nload, clean\nclean, plot\n")
    with pytest.raises(DuplicateTask, match="' clean' and 'clean'"):
        nodes(nx.from_pandas_edgelist(edges, "after", "task", create_using=nx.DiGraph))


@st.composite
def saved_as(draw, header, rows):
    """Return the table as a csv file with a random choice of habits, and whether it has to be readable."""
    separator = draw(st.sampled_from(",,,;\t"))
    has_commas = draw(st.booleans())
    pad = draw(st.sampled_from(["{}", "{}", " {}", "{}\xa0"]))
    case = draw(st.sampled_from([str, str.upper, str.title]))
    lines = [[case(word) for word in header]]
    lines += [
        [str(cell).replace(".", ",") if has_commas and type(cell) is float else cell for cell in row]
        for row in rows
    ]
    order = draw(st.permutations(range(len(header))))
    left, right = [""] * draw(st.integers(0, 1)), [""] * draw(st.integers(0, 2))
    lines = [[*left, *(pad.format(line[at]) for at in order), *right] for line in lines]
    empty = [""] * len(lines[0])
    lines.insert(draw(st.integers(0, len(lines))), draw(st.sampled_from([[], empty])))
    title = draw(st.sampled_from([[], [], ["Week 3"], ["Week 3", *empty[1:]]]))
    file = io.StringIO()
    csv.writer(file, delimiter=separator).writerows([title, *lines] if title else lines)
    return file.getvalue(), separator == ","


def check_saved(data, header, rows, result_of, wanted):
    text, is_readable = data.draw(saved_as(header, rows))
    try:
        table = data.draw(st.sampled_from([frame, reader]))(text)
    except pd.errors.ParserError:
        return
    with contextlib.nullcontext() if is_readable else contextlib.suppress(InvalidConfig):
        assert result_of(table) == wanted


NAMES = st.sampled_from(["load", "größe", "two words", "1", "2", "30", "name", "task"])
SECONDS = st.sampled_from([0.05, 2.5, 7, 1200.25])


@seed(3)
@settings(max_examples=60, deadline=None)
@given(st.lists(NAMES, min_size=1, max_size=4, unique=True), st.data())
def test_no_way_of_saving_changes_the_tasks(ids, data):
    wanted = [
        TaskNode(
            task,
            dependencies=data.draw(st.lists(st.sampled_from(ids[:at]), unique=True)) if at else (),
            estimated_duration_secs=data.draw(SECONDS),
            group=data.draw(st.sampled_from([None, "gpu", "4"])),
        )
        for at, task in enumerate(ids)
    ]
    rows = [(n.id, ", ".join(n.dependencies), n.estimated_duration_secs, n.group or "") for n in wanted]
    check_saved(data, ["id", "after", "duration", "group"], rows, nodes, wanted)


@seed(4)
@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(["x", "y"]), SECONDS, st.booleans()), min_size=1, max_size=4),
    st.data(),
)
def test_no_way_of_saving_changes_a_history(writes, data):
    rows = [("c1", "write", "red", "ok", start, 2000.5 if ended else "", key) for key, start, ended in writes]
    header = ["process", "function", "argument", "result", "invoked", "returned", "key"]
    check_saved(
        data, header, rows, lambda table: list(History(table)), list(History(Operation(*row) for row in rows))
    )


CELLS = st.sampled_from(
    [
        *[
            "id",
            "after",
            "duration",
            "function",
            "invoked",
            "key",
            "id;after",
            "a;b",
            '"',
            "1,200",
            "Total",
            "---",
            "\ufeff",
        ],
        "",
        " ",
        "a",
        "# a",
        None,
        float("nan"),
        float("inf"),
        0,
        1.1,
        True,
        ("a",),
        pd.NA,
        pd.NaT,
    ]
)


@seed(5)
@settings(max_examples=60, deadline=None)
@given(
    st.integers(1, 4).flatmap(lambda n: st.lists(st.tuples(*[CELLS] * n), min_size=1, max_size=4)),
    st.booleans(),
)
def test_any_table_is_read_or_refused_with_one_of_our_errors(rows, has_index):
    table = pd.DataFrame(rows[1:], columns=pd.Index(rows[0], dtype=object, tupleize_cols=False), dtype=object)
    if has_index:
        table = table.iloc[:, 1:].set_axis(pd.Index([row[0] for row in rows[1:]], tupleize_cols=False))
    for result_of in (nodes, History):
        with contextlib.suppress(AgentflowError):
            assert len(result_of(table)) <= len(table)


HISTORY = "process,function,argument,result,invoked,returned,key\na,write,1.0,,0,1,x\nb,read,,1,2,3,x\n"


@pytest.mark.parametrize(
    "table",
    [
        frame(f"Night run\n{HISTORY}"),
        frame(HISTORY.replace(",", ";")),
        frame(HISTORY.replace("key", "Key ")),
        frame(HISTORY.replace("x\n", "x,\n")),
        frame(HISTORY, index_col="key"),
    ],
)
def test_a_history_keeps_its_keys_and_the_types_of_its_values(table):
    assert list(History(table)) == [
        Operation("a", "write", 1, None, 0, 1, "x"),
        Operation("b", "read", None, 1, 2, 3, "x"),
    ]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (HISTORY.replace("3,x", "3,x "), "key='x ' and also 'x'"),
        (HISTORY.replace("1.0", "red").replace(",1,2", ", red,2"), "result=' red' and also 'red'"),
        (HISTORY.replace("key", "keys"), "did you mean 'key'"),
        ("<html>", "function.*missing"),
    ],
)
def test_a_history_whose_verdict_could_be_wrong_is_refused(text, said):
    with pytest.raises(InvalidConfig, match=said):
        History(frame(text))


def test_spaces_in_appended_texts_are_kept():
    table = frame(HISTORY.replace("write,1.0", "append,a ").replace(",1,2", ",a,2"))
    assert [(each.argument, each.result) for each in History(table)] == [("a ", None), (None, "a")]


@pytest.fixture(scope="module")
def exported(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tables")
    flow = Workflow(tasks=[TaskNode("größe; 1", estimated_duration_secs=2.5), TaskNode(" b")])
    af.Simulation(masters=1, workers=1, seed=1).submit(flow).wait(600).frames.export(folder, format="csv")
    return read(folder, "csv")["tasks"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_an_exported_table_comes_back_after_a_spreadsheet_saved_it(exported, tmp_path, encoding):
    text = exported.to_csv(sep=";", decimal=",", index=False, lineterminator="\r\n").replace("\r\n", ";\r\n")
    (tmp_path / "tasks.csv").write_bytes(f"My tasks\r\n{text};;\r\n".encode(encoding))
    (tmp_path / "notes.csv").write_bytes(b"\xff")
    pd.testing.assert_frame_equal(read(tmp_path, "csv")["tasks"], exported, check_column_type=False)


@pytest.mark.parametrize(
    ("column", "cell"),
    [("state", "done"), ("submitted_at", "01/02/2024"), ("run_s", "2 s"), ("attempts", "1.5")],
)
def test_a_changed_cell_of_an_exported_table_is_refused_with_its_row(exported, tmp_path, column, cell):
    exported.assign(**{column: cell}).to_csv(tmp_path / "tasks.csv", index=False)
    with pytest.raises(InvalidConfig, match=f"{column}=.*{cell}.* in row 0"):
        read(tmp_path, "csv")
