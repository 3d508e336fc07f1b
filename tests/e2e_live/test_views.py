"""Every view in the real thing: it renders, it updates, it holds what it is given, in both themes."""

import re

import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

HOSTILE = "<img src=x onerror=alert(1)>'&</script><script>alert(2)</script>"

RUN = """
import agentflow as af, queue, time, random
cluster = af.Cluster(masters=3, workers=4)
flow = af.Workflow("imports")
first = flow.add(lambda: time.sleep(0.1), id="load")
parts = [flow.add(lambda _, i=i: time.sleep(random.random() * 0.2), first, id=f"scan[{i}]") for i in range(300)]
missing = {"a.csv"}
def broken(path):
    if path in missing:
        raise ValueError("no such file")
flow.add(broken, "a.csv", id="validate")
lines = queue.SimpleQueue()
def report(first):
    for done in range(1, 5):
        print(lines.get(timeout=600))
        af.current_task().progress(done, 4)
rest = flow.add(report, parts[0])
run = cluster.submit(flow)
run
"""


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.long)], ids=["light", "dark"])
def test_the_panel_in_both_themes(sheet, pictures, dark):
    book = sheet(
        "import agentflow as af, time\ncluster = af.Cluster(masters=5, workers={'cpu': 3, 'gpu': 1}, name='demo')\ncluster",
        "run = cluster.map(lambda i: time.sleep(0.02), range(400))\ncluster.kill('master-5')\nrun.wait()\n"
        "while not (leader := cluster.leader): time.sleep(0.05)\ncluster.kill(leader)",
        dark=dark,
    )
    assert book.run()
    panel = book.at("af-cluster")
    expect(panel).to_contain_text("quorum 3 of 5")
    expect(panel).to_contain_text("400 done")
    expect(panel.locator(".af-worker .af-meter").first).to_have_attribute("title", re.compile(r"CPU \d+ %"))
    expect(panel).not_to_contain_text("CPU")
    expect(panel).to_have_css("background-color", "rgb(17, 24, 31)" if dark else "rgb(255, 255, 255)")
    panel.screenshot(path=pictures / f"cluster-{'dark' if dark else 'light'}.png")


def test_a_click_has_the_judges_look_at_a_live_cluster(sheet, pictures):
    book = sheet("import agentflow as af\ncluster = af.Cluster(masters=3, workers=1)\ncluster")
    assert book.run()
    panel = book.at("af-cluster")
    panel.get_by_role("button", name="check").click()
    expect(book.at("af-line")).to_have_text("cluster.check()")
    panel.get_by_test_id("af-verdict").click()
    expect(panel).to_contain_text("✓ election safety")
    panel.screenshot(path=pictures / "cluster-judged.png")
    book.execute("plane = cluster._backend.deployment.master('master-2').plane; plane.keys['forged'] = 1")
    panel.get_by_role("button", name="check").click()
    expect(book.at("af-broken")).to_contain_text("master-2 holds forged = 1")
    panel.screenshot(path=pictures / "cluster-broken.png")


@pytest.mark.parametrize("dark", [pytest.param(False, marks=pytest.mark.long), True], ids=["light", "dark"])
def test_the_view_of_a_run_in_both_themes(sheet, pictures, dark):
    book = sheet(RUN, dark=dark)
    assert book.run()
    view = book.at("af-run")
    expect(view).to_contain_text("301 done")
    expect(view).to_contain_text("1 running")
    expect(view.locator("[data-box]")).to_have_count(4)
    place = re.compile(r"Cell In\[1\], line \d+, in broken")
    book.at("af-failure").click()
    expect(book.at("af-traceback")).to_contain_text("ValueError: no such file")
    expect(book.at("af-line")).to_have_text("run.explain('validate')")
    expect(book.at("af-traceback")).to_contain_text(place)
    expect(book.at("af-call")).to_have_text("broken('a.csv')")
    expect(book.at("af-cause")).to_contain_text(place)
    expect(book.at("af-cause")).to_contain_text("1 task: ValueError")
    book.execute("missing.clear()")
    book.at("af-detail").get_by_role("button", name="retry").click()
    expect(view).to_contain_text("302 done")
    expect(book.at("af-failures")).to_have_count(0)

    expect(book.at("af-functions")).to_contain_text(re.compile(r"scan: threads, [\d.]+ s in total, \d+ %"))
    view.get_by_role("button", name="zoom into the timeline").click()
    expect(book.at("af-gantt")).to_have_attribute("data-span", re.compile(r"\d+ \d+"))
    view.get_by_role("button", name="fit the timeline").click()
    expect(book.at("af-gantt")).not_to_have_attribute("data-span", re.compile("."))
    view.get_by_role("button", name="tasks", exact=True).click()
    for first in ("load", "validate"):
        view.get_by_role("button", name=re.compile("^task( [▲▼])?$")).click()
        expect(view.locator("td[data-column='task']").first).to_have_text(first)

    view.locator("[data-box]").filter(has_text="300 of 300").click()
    expect(book.at("af-detail")).to_contain_text("scan[")
    book.at("af-find").fill("report")
    book.at("af-find").press("Enter")
    expect(book.at("af-detail")).to_contain_text("is running on worker-")
    output, is_at_end = (
        book.at("af-output"),
        "e => e.scrollTop > 0 && e.scrollHeight - e.scrollTop - e.clientHeight < 2",
    )
    book.execute(f"lines.put('row\\n' * 99 + {HOSTILE!r})")
    expect(output).to_contain_text(HOSTILE)
    expect(book.at("af-task-progress")).to_have_text("1 of 4, 25 %")
    assert output.evaluate(is_at_end), "it follows the end"
    output.evaluate("e => { e.scrollTop = 0; }")
    book.execute("lines.put('more')")
    expect(output).to_contain_text("more")
    assert not output.evaluate(is_at_end), "unless the reader has scrolled up"
    expect(view.locator(".af-bar .af-s-2 > i")).to_have_attribute("style", "width:50%")
    view.screenshot(path=pictures / f"run-{'dark' if dark else 'light'}.png")
    view.get_by_role("button", name="cancel").click()
    expect(view).to_contain_text("cancelled")
    expect(book.at("af-detail")).to_be_visible()


def test_what_is_said_of_a_task_follows_it_to_its_end(sheet):
    """In a layout, where the view stays when the run has ended: elsewhere a still takes its place."""
    book = sheet(
        """
import agentflow as af, ipywidgets, threading
cluster = af.Cluster(masters=1, workers=1)
flow = af.Workflow("gated")
left, right = threading.Event(), threading.Event()
flow.add(abs, -1, id="last", after=[flow.add(left.wait, id="left"), flow.add(right.wait, id="right")])
run = cluster.submit(flow)
ipywidgets.HBox([run.watch()])"""
    )
    assert book.run()
    book.at("af-run").locator("[data-box]").filter(has_text="last").click()
    said = book.at("af-detail")
    expect(said).to_contain_text("'last' is waiting for 'left', 'right', which have not finished")
    book.execute("left.set()")
    expect(said).to_contain_text("'last' is waiting for 'right', which has not finished")
    book.execute("right.set()")
    expect(said).to_contain_text("'last' completed on worker-1")


@pytest.mark.parametrize("dark", [pytest.param(False, marks=pytest.mark.long), True], ids=["light", "dark"])
def test_the_player_in_both_themes(sheet, pictures, dark):
    book = sheet(
        "import agentflow as af\nsim = af.Simulation(masters=5, seed=7)\nsim",
        "sim.run_until(lambda s: s.leader)\nsim.run_for(2)\nsim.kill(sim.leader)\nsim.run_until(lambda s: s.leader)\nNone",
        dark=dark,
    )
    assert book.run()
    view, line, now = book.at("af-player"), book.at("af-line"), book.at("af-now")
    expect(book.at("af-seed")).to_have_text("7")
    expect(book.at("af-verdict")).to_contain_text("properties satisfied")
    view.get_by_role("button", name="step ▶").click()
    expect(line).to_have_text("sim.step()")
    view.get_by_role("button", name="◀ step").click()
    expect(view).to_contain_text("before the end")
    view.get_by_role("button", name="to the end").click()
    expect(view).not_to_contain_text("before the end")
    view.get_by_role("button", name="show less time").click()
    expect(book.at("af-pending")).to_be_visible()
    book.at("af-pending").get_by_role("button", name=re.compile("^drop")).click()
    expect(line).to_have_text(re.compile(r"sim\.drop\(\d+\)"))
    view.get_by_role("button", name="script", exact=True).click()
    expect(book.at("af-script")).to_contain_text("af.Simulation(masters=5, seed=7)")
    view.screenshot(path=pictures / f"player-{'dark' if dark else 'light'}.png")
    then = now.inner_text()
    view.get_by_role("button", name="▶ play").click()
    expect(now).not_to_have_text(then)
    view.get_by_role("button", name="‖ pause").click()
    expect(view.get_by_role("button", name="▶ play")).to_be_visible()
    box = book.at("af-diagram").bounding_box()
    book.at("af-diagram").click(position={"x": box["width"] * 0.4, "y": box["height"] * 0.8})
    expect(view).to_contain_text("before the end")


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.long)], ids=["light", "dark"])
def test_players_and_panels_in_a_row(sheet, pictures, dark):
    book = sheet(
        """
import agentflow as af, ipywidgets
sim = af.Simulation(masters=5, seed=2)
sim.run_until(lambda s: s.leader)
sim.run_for(2)
sim.kill(sim.leader)
sim.run_until(lambda s: s.leader)
cluster = af.Cluster(masters=3, workers=4)
ipywidgets.HBox([sim.watch(), cluster.watch()])""",
        width=1600,
        dark=dark,
    )
    assert book.run()
    player, panel = book.at("af-player"), book.at("af-cluster")
    expect(panel).to_contain_text("quorum 3 of 3")
    expect(player).to_contain_text("properties satisfied")
    left, right = player.bounding_box(), panel.bounding_box()
    assert left["width"] == pytest.approx(right["width"], abs=2)
    assert right["x"] - (left["x"] + left["width"]) >= 6, "they do not touch"
    for view in (player, panel):
        assert view.evaluate("e => e.scrollWidth - e.clientWidth") <= 1, "nothing sticks out"
    box = player.get_by_role("checkbox", name="heartbeats")
    assert box.bounding_box()["width"] < 24, "a box stands beside its name"
    heights = panel.locator(".af-status button").evaluate_all(
        "all => all.map(each => Math.round(each.getBoundingClientRect().y))"
    )
    assert len(heights) == 3, "kill leader, heal, check"
    assert len(set(heights)) == 1, "what belongs together is on one line"
    expect(player).to_contain_text("entry 2 is committed")
    book.page.screenshot(path=pictures / f"row-{'dark' if dark else 'light'}.png")


def test_names_with_markup_are_shown_and_not_run(sheet):
    book = sheet(
        f"""
import agentflow as af, time
name = {HOSTILE!r}
cluster = af.Cluster(masters=1, workers={{name[:60]: 1}}, name=name)
flow = af.Workflow(name)
def bad(): raise ValueError(name)
flow.add(bad, id=name)
flow.add(time.sleep, 600, id="after")
run = cluster.submit(flow)
cluster""",
        "run",
    )
    assert book.run()
    expect(book.at("af-cluster")).to_contain_text("<img src=x onerror=alert(1)>")
    expect(book.at("af-run")).to_contain_text("<img src=x onerror=alert(1)>")
    book.at("af-failure").click()
    expect(book.at("af-traceback")).to_contain_text("</script>")
    assert book.page.locator(".af-live img, .af-live script").count() == 0


EXPLAINED = """
import time
whole, at = af.Run.explain, []
def explain(run, task):
    at.append(time.monotonic())
    return whole(run, task)
af.Run.explain = explain
limit = time.monotonic() + 90
while len(at) < 3 and time.monotonic() < limit:
    time.sleep(0.05)
print(min(at[1] - at[0], at[2] - at[1]))
"""


def test_ten_thousand_tasks_stay_usable(sheet, pictures):
    book = sheet(
        """
import agentflow as af, time
cluster = af.Cluster(masters=3, workers=4)
flow = af.Workflow("huge")
parts = flow.map(abs, range(10_000))
flow.add(time.sleep, 600, id="last", after=[parts])
run = cluster.submit(flow)
run"""
    )
    assert book.run()
    view = book.at("af-run")
    expect(view).to_contain_text("10,000 done")
    view.locator("[data-box]").filter(has_text="10,000 of 10,000").click()
    book.at("af-box-list").get_by_role("button", name="abs[2]").click()
    expect(book.at("af-detail")).to_contain_text("completed")
    view.screenshot(path=pictures / "run-10000.png")
    book.at("af-find").fill("last")
    book.at("af-find").press("Enter")
    expect(book.at("af-detail")).to_contain_text("'last' is running on worker-")
    assert float(book.execute(EXPLAINED)) > 1, "explaining takes a while, and is not done with every update"


def test_narrow_and_without_motion(sheet, pictures):
    book = sheet(
        "import agentflow as af\ncluster = af.Cluster(masters=3, workers=2)\ncluster",
        width=620,
        height=1800,
        reduced_motion="reduce",
    )
    assert book.run()
    panel = book.at("af-cluster")
    expect(panel).to_contain_text("quorum 3 of 3")
    wide = panel.evaluate("e => e.scrollWidth - e.clientWidth")
    assert wide <= 1, "nothing sticks out"
    assert panel.evaluate("e => e.getAnimations({subtree: true}).length") == 0
    panel.screenshot(path=pictures / "cluster-narrow.png")


@pytest.mark.parametrize(
    "width", [520, *(pytest.param(width, marks=pytest.mark.long) for width in (900, 1100))]
)
def test_the_newest_entries_of_a_log_are_shown_however_narrow(sheet, width):
    book = sheet(
        "import agentflow as af\ncluster = af.Cluster(masters=3, workers=1)\nclient = cluster.client('c')\n"
        "for i in range(1020): client.set('x', i)\ncluster",
        width=width,
        height=1800,
    )
    assert book.run()
    panel = book.at("af-cluster")
    expect(panel).to_contain_text("quorum 3 of 3")
    panel.get_by_role("button", name="log", exact=True).click()
    last = panel.locator(".af-log").first.locator(".af-cell").last
    expect(last).to_have_attribute("title", re.compile(r"entry 1\d\d\d of"))
    expect(panel.locator(".af-log").first.locator(".af-cell").nth(2)).to_be_visible()
    beyond = panel.locator(".af-cells").first.evaluate(
        "e => e.lastElementChild.getBoundingClientRect().right - e.getBoundingClientRect().right"
    )
    assert beyond <= 0.5, "the newest is whole"
    assert panel.locator(".af-before").first.evaluate("e => e.scrollWidth <= e.clientWidth")


def test_tables_read_from_the_left_and_a_closed_cluster_invites_no_click(sheet):
    book = sheet(
        "import agentflow as af\nflow = af.Workflow('etl')\nflow.add(abs, -1, id='load')\nflow",
        "cluster = af.Cluster(masters=1, workers=1)\ncluster.close()\ncluster",
    )
    assert book.run()
    book.page.locator("summary").first.click()
    for cell in ("th", "td"):
        expect(book.page.locator(f".agentflow {cell}").first).to_have_css("text-align", "left")
    panel = book.at("af-cluster")
    expect(panel).to_contain_text("closed")
    expect(panel.get_by_role("button", name=re.compile("kill|add|heal"))).to_have_count(0)
    expect(panel).not_to_contain_text("click")


def test_small_views_and_dashboards_in_a_stock_layout(sheet, pictures):
    book = sheet(
        """
import agentflow as af, ipywidgets
%load_ext agentflow
cluster = af.Cluster(masters=3, workers=2)
sim = af.Simulation(masters=3, seed=1)
parts = [cluster.watch(part) for part in ("queue", "workers", "locks", "agents", "messages")]
ipywidgets.VBox([ipywidgets.HBox(parts[:2]), *parts[2:]])""",
        "%%workflow etl\ndef load(): return [1, 2]\ndef total(load): return sum(load)",
        "run = cluster.submit(etl)\nprint(run.result('total'))\n%agentflow status",
        "af.dashboard(cluster, sim)",
        height=3200,
    )
    assert book.run()
    views = book.page.locator("[data-testid='af-tables']")
    expect(views).to_have_count(5)
    expect(views.nth(1)).to_contain_text("2 of 2 up")
    widths = [views.nth(i).bounding_box()["width"] for i in range(5)]
    assert widths[0] == pytest.approx(widths[1], abs=30), "in a row each has its share"
    assert widths[0] + widths[1] > 0.9 * widths[2]
    book.at("af-filter").fill("heartbeatresp master-2")
    expect(views.nth(4)).to_contain_text("MsgHeartbeatResp")
    expect(views.nth(4)).not_to_contain_text("Pulse")
    expect(book.page.locator(".jp-OutputArea-output", has_text="All is well")).to_be_visible()
    expect(book.at("af-cluster")).to_contain_text("quorum 3 of 3")
    expect(book.at("af-player")).to_contain_text("seed 1")
    book.page.screenshot(path=pictures / "dashboard.png")


def test_the_result_of_an_exploration_wraps_between_words(sheet):
    book = sheet(
        "import agentflow as af\nclass Decides:\n    def on_local(self, msg, ctx): ctx.decide(msg)\n"
        "af.explore({'a': Decides}, [('a', 1)])"
    )
    assert book.run()
    expect(book.page.locator(".agentflow pre")).to_have_css("word-break", "normal")
