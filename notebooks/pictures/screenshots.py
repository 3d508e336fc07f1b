"""Takes the manual's screenshots in JupyterLab. Needs a checkout, the `test` extra and Chromium.

    python notebooks/pictures/screenshots.py            # writes them beside this file
    python notebooks/pictures/screenshots.py NAME...    # writes only some, such as live-run.png

Times and fonts differ between machines, so nothing compares them with the code: take one again when its view changes.
"""

import io
import sys
import tempfile
from collections.abc import Callable
from contextlib import closing
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
WINDOW = {"width": 1130, "height": 2400}
SETTLE_MS = 1500
"""The time for transitions to end once a view has its content."""
COLOURS = 128
"""The size of the palette. The files are in the wheel, so they should be small."""

# --- the code that runs in the kernel before a group of screenshots ---------------------------------------------

IMPORTS = "import socket, sys, time, networkx, pandas as pd, agentflow as af"

WORK = """
def load(month):
    time.sleep(0.3 + month % 3 / 5)
    return pd.DataFrame({"shop": ["north", "south"], "units" if month == 7 else "sold": [10 * month, 7]})

def total(sales):
    time.sleep(0.2)
    if "sold" not in sales:
        raise ValueError("the column 'sold' is missing")
    return sales.sold.sum()

def forecast(shop):
    time.sleep(1 + shop % 4)

cluster = af.Cluster(masters=3, workers=2, max_tasks=3)
flow = af.Workflow("sales")
flow.add(sum, flow.map(total, flow.map(load, range(12)), retries=1))
run = cluster.submit(flow).wait(progress=False)
backlog = cluster.map(forecast, range(250), priority="low")
time.sleep(4)
urgent = cluster.map(forecast, range(150), priority="high")
time.sleep(8)
"""

AGENTS = """
cluster = af.Cluster(masters=1, workers=1)
editor, writer, critic = map(cluster.agent, ["editor", "writer", "critic"])
writer.on("task_request")(lambda message: f"A draft on {message.content}")
critic.on("task_request")(lambda message: "Too short")
for topic in ("leases", "quorums"):
    draft = editor.request("writer", topic, timeout_ms=60_000).result()
    editor.request("critic", draft, timeout_ms=60_000).result()
"""

LOCKS = """
def write(row):
    time.sleep(4 + row % 2)

cluster = af.Cluster(masters=1, workers=2, lock_ttl_secs=6)
runs = [cluster.map(write, range(n, 12), locks=key) for n, key in enumerate(["ledger", "stock"])]
time.sleep(10)
"""

# Someone mistakes the master's port for that of the web dashboard.
REFUSED = r"""
cluster = af.Cluster(masters=1, workers=1, home="etl")
with socket.create_connection(cluster._backend.site.address_of("master-1")) as connection:
    connection.sendall(b"GET / HTTP/1.1\r\n\r\n")
"""

RAFT = """
sim = af.Simulation(masters=3, seed=7)
sim.run_until(lambda s: s.leader)
sim.client("client").set("x", 1)
"""

NODES = """
class Flood:
    parent = depth = None

    def on_local(self, msg, ctx):
        self.on_JOIN({"depth": 0}, None, ctx)

    def on_JOIN(self, msg, source, ctx):
        if self.depth is None:
            self.depth, self.parent = msg["depth"], source
            ctx.broadcast({"type": "JOIN", "depth": self.depth + 1})

sim = af.Simulation(nodes=Flood, topology=networkx.house_graph(), seed=1)
sim.tell("0", "go")
sim.run_for(0.012)
"""

PROGRAMS = (
    f"command = [sys.executable, {str(HERE.parents[1] / 'tests/support/node_program.py')!r}, 'correct']"
)

MAILBOX = """
sim = af.Simulation(masters=3, seed=7).run_for(5)
editor, writer = sim.agent("editor"), sim.agent("writer")
writer.on("task_request")(lambda message: f"A draft on {message.content}")
editor.request("writer", "leases").result()
"""

COURSE = """
from agentflow.labs import algorithms, exercises

class LamportClock:
    time = 0

    def on_local(self, to, ctx):
        self.time += 1
        if to:
            ctx.send(to, {"time": self.time})
        ctx.reply(self.time)

    def on_message(self, msg, source, ctx):
        self.time += 1

class Echo:
    def on_echo(self, msg, source, ctx):
        ctx.reply({**msg, "type": "echo_ok"})

sim = af.Simulation(masters=3, seed=7).run_for(4)
other = sim.branch()
other.kill(other.leader)
for each in (sim, other):
    each.run_for(1)
"""

# Closing reports the unfinished calls and the unread error, which are there on purpose.
CLEAN_UP = """%%capture
if "cluster" in globals():
    globals().pop("cluster").shutdown()
"""

# --- what the browser does with a cell's output; each function returns the element to photograph -----------------


def widget(book, output):
    return output.locator(".af-live").first


def still(book, output):
    return output.locator(".agentflow").first


def whole(book, output):
    return output.locator(".jp-OutputArea-output").last


def card(book, output):
    book.at("af-find").fill("total[7]")
    book.at("af-find").press("Enter")
    book.at("af-given").get_by_text("north").first.wait_for()
    return book.at("af-detail")


def replay(book, output):
    output.get_by_role("button", name="kill leader").click()
    shown = book.at("af-replay")
    shown.get_by_role("button", name="pause").click()
    shown.get_by_role("slider").press("End")
    return shown


def selected_server(book, output):
    output.locator("[data-node='n2']").click()
    return widget(book, output)


def web_page(book, output):
    return visit(book, book.execute("print(page.url)").strip(), "quorum")


def report(book, output):
    return visit(book, (book.lab.root / "run.html").as_uri(), "sales")


def visit(book, url, text):
    page = book.page.context.browser.new_page(viewport={"width": 1000, "height": 720})
    page.goto(url)
    page.locator("body", has_text=text).wait_for()
    return page


class Shot(NamedTuple):
    """A screenshot of the output of `cell`, taken once it contains `text`."""

    setup: str
    cell: str
    text: str
    find: Callable = widget
    height_max: int = WINDOW["height"]


SHOTS = {
    "live-cluster.png": Shot(WORK, "cluster", "quorum"),
    "live-line.png": Shot(WORK, "cluster.watch('line')", "forecast"),
    "live-runs.png": Shot(WORK, "cluster.watch('runs')", "sales"),
    "live-queue.png": Shot(WORK, "cluster.watch('queue')", "highest score"),
    "live-workers.png": Shot(WORK, "cluster.watch('workers')", "worker-2"),
    "live-messages.png": Shot(WORK, "cluster.watch('messages')", "worker-2", height_max=207),
    "web-dashboard.png": Shot(WORK, "page = cluster.serve(0)\npage.url", "token", web_page, height_max=552),
    "live-run.png": Shot(WORK, "run", "ValueError"),
    "live-card.png": Shot(WORK, "run", "ValueError", card),
    "run-report.png": Shot(WORK, "run.report('run.html')", "run.html", report),
    "cell-workflow.png": Shot(WORK, "flow", "as a table", still),
    "live-replay.png": Shot(WORK, "cluster", "quorum", replay),
    "live-agents.png": Shot(AGENTS, "cluster.watch('agents')", "Too short"),
    "live-locks.png": Shot(LOCKS, "cluster.watch('locks')", "ledger"),
    "live-refused.png": Shot(REFUSED, "cluster.watch('refused')", "master-1"),
    "live-player.png": Shot(RAFT, "sim", "leader"),
    "cell-verdict.png": Shot(RAFT, "sim.check()", "No violations", still),
    "live-nodes.png": Shot(NODES, "sim.watch(state='depth', edges='parent')", "JOIN"),
    "cell-agent.png": Shot(MAILBOX, "writer", "as a table", still),
    "cell-algorithm.png": Shot(COURSE, "algorithms.chang_roberts", "Roberts", whole, height_max=520),
    "cell-grades.png": Shot(COURSE, "exercises.check('lamport_clock', LamportClock)", "hint", whole, height_max=620),
    "cell-difference.png": Shot(COURSE, "af.diff(sim, other)", "master", whole),
    "cell-workload.png": Shot(COURSE, "af.workload('echo', Echo, seed=1)", "echo", whole),
    "live-programs.png": Shot(
        PROGRAMS,
        "af.workload('broadcast', command, nodes=3, seconds=40, rate=4, latency=400)",
        "broadcast_ok",
        selected_server,
    ),
}

SET_CELL = """code => {
    const cell = window.jupyterapp.shell.currentWidget.content.model.cells.get(0);
    cell.outputs.clear();
    cell.sharedModel.setSource(code);
}"""


def take(book, shot):
    """Run a shot's cell, and return the screenshot as a PNG."""
    book.page.evaluate(SET_CELL, shot.cell)
    book.begin()
    output = book.page.locator(".jp-OutputArea", has_text=shot.text).first
    output.wait_for()
    element = shot.find(book, output)
    book.page.mouse.move(0, 0)
    book.page.wait_for_timeout(SETTLE_MS)
    return element.screenshot()


def save(png, path, height_max):
    from PIL import Image

    image = Image.open(io.BytesIO(png)).convert("RGB")
    image = image.crop((0, 0, image.width, min(image.height, height_max)))
    image.quantize(COLOURS, Image.Quantize.MAXCOVERAGE, kmeans=1).save(path, optimize=True)


def execute(book, code):
    """Run code in the kernel. It prints nothing unless it fails."""
    if said := book.execute(code):
        raise RuntimeError(said)


def main():
    # Tests read SHOTS where Playwright and Pillow are not installed.
    sys.path.insert(0, str(HERE.parents[1] / "tests" / "support"))
    from lab import Lab, Sheet, browser

    names = sys.argv[1:] or SHOTS
    if unknown := {*names} - {*SHOTS}:
        sys.exit(f"there is no screenshot {', '.join(sorted(unknown))}; choose among {', '.join(SHOTS)}")
    with tempfile.TemporaryDirectory() as folder, closing(Lab(folder)) as lab, browser() as chrome:
        book = Sheet(lab, chrome.new_page(viewport=WINDOW), [""], "views.ipynb")
        execute(book, IMPORTS)
        for setup, group in groupby(names, lambda name: SHOTS[name].setup):
            try:
                execute(book, setup)
                for name in group:
                    save(take(book, SHOTS[name]), HERE / name, SHOTS[name].height_max)
                    print(name, flush=True)
            finally:
                execute(book, CLEAN_UP)


if __name__ == "__main__":
    main()
