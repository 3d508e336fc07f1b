"""The README and the manual as a newcomer takes them: what they show runs as it stands, and what they name is there."""

import json
import re
import subprocess
import sys
import textwrap
import tomllib
from operator import attrgetter
from pathlib import Path

import pytest
from slow_cases import with_smoke
from typer.testing import CliRunner

import agentflow as af
from agentflow.cli.commands import app
from agentflow.cluster.keyvalue import KeyValueClient
from agentflow.core.custom_nodes.context import Context
from agentflow.observe.tables.frames import ClusterFrames

ROOT = Path(__file__).resolve().parents[1]
README = (ROOT / "README.md").read_text(encoding="utf-8")
GUIDE = ROOT / "notebooks" / "guide"
MANUAL = {
    path.relative_to(GUIDE).as_posix(): path.read_text(encoding="utf-8")
    for path in sorted(GUIDE.rglob("*.md"))
}
PAGES = {ROOT / "README.md": README, **{GUIDE / name: text for name, text in MANUAL.items()}}
NOTEBOOKS = sorted((ROOT / "notebooks").glob("*.ipynb"))
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
THINGS = {
    "af": af,
    "cluster": af.Cluster,
    "run": af.Run,
    "sim": af.Simulation,
    "flow": af.Workflow,
    "graph": af.TaskDependencyGraph,
    "agent": af.AgentCommunication,
    "client": KeyValueClient,
    "frames": ClusterFrames,
}
"""What the README means by a word that begins a piece of Python."""


def fenced(language, text=README):
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def spans(text):
    return re.findall(r"`([^`\n]+)`", re.sub(r"```.*?```", "", text, flags=re.DOTALL))


def prose(path):
    """Return the Markdown of a page or a notebook, without its blocks of code."""
    text = path.read_text(encoding="utf-8")
    if path.suffix == ".ipynb":
        cells = json.loads(text)["cells"]
        text = "\n\n".join("".join(each["source"]) for each in cells if each["cell_type"] == "markdown")
    return re.sub(r"```.*?```", "", text, flags=re.DOTALL)


def notebooks():
    return [(path.name, prose(path)) for path in NOTEBOOKS]


def anchors(path):
    """Return the anchors of the headings, as GitHub and the site spell them. They number repeated ones differently."""
    headings = re.findall(r"^#+ (.+)", re.sub(r"\]\(.*?\)", "", prose(path)), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", each.strip().lower()).replace(" ", "-") for each in headings}


def broken_links(path):
    """Yield the links of a page or a notebook that lead to no file, or to no heading in it."""
    for link in re.findall(r"\]\((?!https://)([^)]+)\)", prose(path)):
        name, _, anchor = link.partition("#")
        target = path.parent / name if name else path
        if not target.exists() or (anchor and anchor not in anchors(target)):
            yield link


SMOKE_PAGES = {
    ROOT / "README.md",
    *(
        GUIDE / f"{name}.md"
        for name in (
            "map",
            "runs",
            "workflows",
            "executors",
            "cache",
            "cluster",
            "queue",
            "locks",
            "simulator",
            "nodes",
        )
    ),
}
"""`.ci/run` runs these, and `.ci/release slow` the others."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "path",
    with_smoke([path for path in PAGES if fenced("python", PAGES[path])], *SMOKE_PAGES),
    ids=lambda path: path.relative_to(ROOT).as_posix(),
)
def test_a_page_prints_what_it_says(path, tmp_path, pytestconfig):
    """The pieces of a page are one program. A piece's output is in its comments, or in a block `text` right after it."""
    page = PAGES[path]
    pieces = [*re.finditer(r"```python\n(.*?)```(?:\n+```text\n(.*?)```)?", page, re.DOTALL)]
    program = 'print("\\f")\n'.join(piece[1] for piece in pieces)
    (tmp_path / "page.py").write_text(program, encoding="utf-8")
    done = subprocess.run(
        [sys.executable, "-W", "error", "page.py"], cwd=tmp_path, capture_output=True, text=True, timeout=800
    )
    assert done.returncode == 0, done.stderr
    for piece, printed in reversed([*zip(pieces, done.stdout.split("\f\n"), strict=True)]):
        if piece[2] is None:
            assert printed.splitlines() == re.findall(r"^\s*print\(.*\)  # (.+)$", piece[1], re.MULTILINE)
        elif piece[2].split() != printed.split():
            folded = "".join(f"{textwrap.fill(line, 110)}\n" for line in printed.splitlines())
            page = page[: piece.start(2)] + folded + page[piece.end(2) :]
    if pytestconfig.getoption("--rewrite"):
        path.write_text(page, encoding="utf-8")
    else:
        assert page == PAGES[path], "`pytest --rewrite` writes what the page prints"


def test_every_page_of_the_manual_is_found_from_its_first():
    assert set(re.findall(r"\]\(([\w/-]+\.md)\)", MANUAL["README.md"])) == {*MANUAL} - {"README.md"}


def test_the_manual_lists_every_notebook_with_what_it_teaches():
    listed = re.findall(r"^- \[.+\]\(\.\./(\w+\.ipynb)\): \w", MANUAL["README.md"], re.MULTILINE)
    assert sorted(listed) == [path.name for path in NOTEBOOKS]


def table_rows(text, heading):
    """Return the cells of each row of the table in a section, without the table's header."""
    section = text.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("| ")]
    return [line.strip("| ").split(" | ") for line in lines[1:]]


def test_the_speed_table_quotes_the_measured_figures():
    measured = {}
    for row in table_rows(MANUAL["reference/figures.md"], "Ordinary jobs"):
        job, loop, auto, joblib_default, joblib_best, dask_default, dask_best, threads, processes = row
        measured[f"{job} ({loop})".lower()] = [threads, auto, processes, joblib_best, dask_best]
        if "HTTP requests" in job:
            assert f"joblib and Dask have {joblib_default} and {dask_default} for the requests." in README
    quoted = {job.lower(): times for job, *times in table_rows(README, "Speed")}
    assert quoted == {job: measured.get(job) for job in quoted}


def test_with_the_right_executor_no_job_in_the_speed_table_is_far_behind_joblib():
    assert jobs_far_behind_joblib(README) == []


def jobs_far_behind_joblib(text):
    rows = table_rows(text, "Speed")
    assert rows, "there is no table of speed"
    return [
        job for job, *ours, joblib, _dask in rows if round(min(map(float, ours)) - float(joblib), 2) > 0.1
    ]


def test_only_a_job_that_is_slower_than_joblib_contradicts_that():
    rows = [
        "job | threads | processes | joblib | Dask",
        "ahead | 0.9 | 0.2 | 0.6 | 1",
        "behind | 0.9 | 0.8 | 0.6 | 1",
    ]
    assert jobs_far_behind_joblib("\n## Speed\n" + "".join(f"| {row} |\n" for row in rows)) == ["behind"]


@pytest.mark.parametrize(
    ("name", "text"),
    [("README.md", README), *((f"guide/{name}", text) for name, text in MANUAL.items()), *notebooks()],
    ids=lambda each: each if each.endswith((".md", ".ipynb")) else "",
)
def test_what_is_named_is_there(name, text):
    folder = ROOT if name == "README.md" else (ROOT / "notebooks" / name).parent
    for span in spans(text):
        for path in re.findall(r"(?<![\w\"/.-])(?!agentflow\.)[\w./-]+\.(?:py|ipynb|svg)\b", span):
            found = [
                each
                for each in (folder, ROOT, ROOT / "agentflow", ROOT / "tests/benchmarks")
                if (each / path).exists()
            ]
            assert found, path
        called = re.match(r"(\w+)\.(\w+)", span)
        if called is None:
            continue
        thing, attribute = called.groups()
        where = THINGS.get(thing, getattr(af, thing, None) if thing[0].isupper() else None)
        assert where is None or hasattr(where, attribute), span


@pytest.mark.parametrize(
    "path",
    # A source distribution has no .github.
    [*PAGES, *NOTEBOOKS, *ROOT.glob(".github/*.md"), *ROOT.glob("tests/benchmarks/*.md")],
    ids=lambda path: path.relative_to(ROOT).as_posix(),
)
def test_links_lead_to_files_and_headings(path):
    assert [*broken_links(path)] == []


def test_a_link_to_a_missing_file_or_heading_is_noticed(tmp_path):
    good = ["b.md", "#top", "b.md#a-runs-keep", "https://example.org/#any"]
    bad = ["c.md", "c.md#top", "#bottom", "b.md#top", "b.md#comment"]
    (tmp_path / "a.md").write_text("# Top\n" + " ".join(f"[link]({each})" for each in good + bad))
    (tmp_path / "b.md").write_text("## A [run](a.md)'s `keep=`\n```python\n# comment\n```\n")
    assert [*broken_links(tmp_path / "a.md")] == bad


def test_the_things_to_get_help_on_have_help():
    for name in re.findall(r"help\(([\w.]+)\)", "\n".join([README, *MANUAL.values()])):
        root, _, path = name.partition(".")
        if root == "af":
            assert len(attrgetter(path)(af).__doc__) > 100, name


@pytest.mark.slow
def test_commands_and_their_options_are_those_of_the_program():
    pages = [README, *MANUAL.values()]
    lines = [line for text in pages for line in [*"".join(fenced("sh", text)).splitlines(), *spans(text)]]
    commands = {
        each
        for line in lines
        for each in re.findall(
            r"(?<!%)(?<!import )\bagentflow ([a-z]+(?: (?:serve|run|list|free|test))?)", line
        )
    }
    assert {"demo", "lab", "fuzz"} <= commands
    for command in commands:
        done = CliRunner().invoke(app, [*command.split(), "--help"], env={"COLUMNS": "200"})
        assert done.exit_code == 0, (command, done.output)
        for line in lines:
            if f"agentflow {command}" in line:
                for option in re.findall(r"--[a-z-]+", line.split(f"agentflow {command}")[1]):
                    assert option in done.stdout, (command, option)


def test_what_it_says_of_installing_is_what_the_project_says():
    assert f"Python {PROJECT['requires-python'].lstrip('>=')} or newer" in README
    extras = re.findall(r"'\.\[([\w,]+)\]'", "\n".join([README, *MANUAL.values()]))
    assert {name for each in extras for name in each.split(",")} <= {*PROJECT["optional-dependencies"]}
    assert "agentflow" in PROJECT["scripts"]


def test_no_install_line_brings_the_project_that_has_our_name_on_pypi():
    paths = [ROOT / "README.md", *(ROOT / "agentflow").rglob("*.py"), *(ROOT / "notebooks").rglob("*.*")]
    for path in paths:
        if path.suffix in (".py", ".md", ".ipynb"):
            found = re.findall(
                r"pip install [^&\n]*[ '\"]agentflow(?![-_]cluster).*", path.read_text(encoding="utf-8")
            )
            assert not found, (path, found)


def test_the_page_on_nodes_names_all_that_a_node_can_do():
    """The notebooks send their readers there for it."""
    there = {name for name in (*vars(Context), *vars(Context(*"ab", None, 0.0))) if not name.startswith("_")}
    assert {name for name in there if f"ctx.{name}" not in MANUAL["reference/nodes.md"]} == set()
