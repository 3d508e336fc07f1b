"""The player in a real JupyterLab: a story, an election that fills the picture, and keys that disturb nobody."""

import itertools
import re

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow


@pytest.mark.smoke
def test_a_story_is_told_and_an_election_fills_the_picture(sheet, pictures):
    book = sheet(
        "import agentflow as af\nstory = af.scenario('figure 8')\nstory",
        "sim = af.Simulation(masters=5, seed=7)\nsim",
        height=1800,
    )
    assert book.run()
    views = book.page.get_by_test_id("af-player")
    told, player = views.nth(0), views.nth(1)

    expect(told.get_by_test_id("af-story")).to_contain_text("Five masters start")
    expect(told.get_by_test_id("af-now")).to_have_text("0 s")
    told.get_by_test_id("af-next").click()
    expect(told.get_by_test_id("af-story")).to_contain_text("master-1 leads term 1")

    diagram, line = player.get_by_test_id("af-diagram"), player.get_by_test_id("af-line")
    player.get_by_test_id("af-until").click()
    expect(diagram).to_contain_text("leader, term 1")
    arrows = diagram.locator("g:has(> title:has-text('vote request'))")
    wide = max(arrows.nth(i).bounding_box()["width"] for i in range(arrows.count()))
    assert wide > diagram.bounding_box()["width"] / 20, "a message is a slope, not a vertical line"

    # Keys: they need the focus inside, also after its button has gone, and leave the notebook alone.
    cells = book.page.locator(".jp-Notebook .jp-Cell")
    count = cells.count()
    player.get_by_test_id("af-back").click()
    player.get_by_test_id("af-end").click()
    expect(player.get_by_test_id("af-end")).to_have_count(0)
    book.page.keyboard.press("w")
    expect(line).to_contain_text("; sim.request('client', 'set', 'x', 1)")
    book.page.keyboard.press("s")
    expect(line).to_contain_text("; sim.kill('master-1')")
    expect(player.get_by_test_id("af-kill")).to_have_text("restart master-1")
    expect(player.get_by_test_id("af-kill")).to_be_enabled()
    book.page.keyboard.press("s")
    expect(line).to_contain_text("; sim.restart('master-1')")
    assert cells.count() == count
    said = line.inner_text()
    book.command("notebook:enter-command-mode")
    cells.first.locator(".jp-InputPrompt").click()
    book.page.keyboard.press("w")
    expect(line).to_have_text(said)
    player.screenshot(path=pictures / "player-election.png")


def test_in_a_narrow_window_every_message_says_where_it_goes(sheet):
    book = sheet("import agentflow as af\naf.scenario('figure 8')", width=500)
    assert book.run()
    ways = book.page.locator(".af-way")
    expect(ways).to_have_count(4)
    for way in ways.all():
        assert way.evaluate("e => e.scrollWidth <= e.clientWidth"), way.inner_text()


def test_the_names_and_discs_of_many_masters_do_not_cover_each_other(sheet):
    book = sheet(
        "import agentflow as af\nsim = af.Simulation(masters=49, seed=3)\nsim.run_until(lambda s: s.leader)\nsim"
    )
    assert book.run()
    view = book.at("af-player")
    expect(view.locator(".af-node")).to_have_count(49)
    expect(view.locator(".af-ringsvg")).to_contain_text("master-45")
    for part in (".af-name", ".af-disc"):
        covered = view.locator(f".af-node {part}").evaluate_all(
            """all => all.map(each => each.getBoundingClientRect()).filter((a, i, boxes) => boxes.some((b, k) =>
                k > i && a.left < b.right - 2 && b.left < a.right - 2 && a.top < b.bottom - 3 && b.top < a.bottom - 3)).length"""
        )
        assert covered == 0, part
    assert view.locator(".af-logs").bounding_box()["height"] < 400


CUT_IN_TWO = """
import agentflow as af
sim = af.Simulation(masters=5, seed=4).run_for(4)
sim.partition({"master-1", "master-5"}, {"master-2", "master-3", "master-4"})
sim.run_for(3)
"""


def test_two_leaders_are_both_filled_and_the_saved_picture_is_that_of_its_cell(sheet):
    book = sheet(CUT_IN_TWO)
    assert book.run()
    view = book.at("af-player")
    expect(view.locator(".af-ring2")).to_have_count(2)
    expect(view.get_by_test_id("af-tick")).to_have_attribute(
        "title", "partition: master-1, master-5 | master-2, master-3, master-4 at 4 s"
    )
    before = book.save().cells[0].outputs[0].data["text/html"]
    assert re.findall("<td>([a-z ]*leader)", before) == ["leader", "outdated leader"]
    assert book.execute("sim.heal(); sim.run_for(9);") == ""
    expect(view.locator(".af-ring2")).to_have_count(1)
    view.evaluate("root => { root.picture = 'a later picture'; }")
    assert book.save().cells[0].outputs[0].data["text/html"] == before
    view.get_by_test_id("af-tick").first.click()
    expect(view.get_by_test_id("af-now")).to_have_text("4.000 s")
    expect(view.locator(".af-cutlink")).to_have_count(6)


CLIPPED = """root => [...root.querySelectorAll('*')]
    .filter(each => each instanceof HTMLElement && /\\d/.test(each.textContent))
    .filter(each => getComputedStyle(each).overflowX === 'hidden' && each.scrollWidth > each.clientWidth + 1)
    .map(each => each.textContent)"""


def test_a_narrow_player_lists_the_tasks_of_a_crashed_worker_and_clips_no_number(sheet, pictures):
    book = sheet(
        "import agentflow as af\n"
        "sim = af.Simulation(masters=3, workers=2, seed=1).run_for(10)\n"
        "tasks = [af.TaskNode(f'{name} 1,000,000 rows in 196 ms', estimated_duration_secs=60) for name in ('read', 'write')]\n"
        "run = sim.submit(af.Workflow('nightly import of the 1,234 files of 2024', tasks=tasks))\n"
        "sim.run_for(5).kill('worker-2')\n"
        "sim.run_for(1)",
        width=480,
    )
    assert book.run()
    expect(book.at("af-tasks")).to_contain_text("crashed, but the masters have not noticed yet")
    expect(book.at("af-tasks")).to_contain_text("write 1,000,000 rows in …")
    player = book.page.locator(".af-live").first
    player.screenshot(path=pictures / "narrow_player.png")
    assert player.evaluate(CLIPPED) == []


FLOOD = """
import agentflow as af
class Flood:
    parent = None
    def on_local(self, msg, ctx): self.on_message(msg, ctx.id, ctx)
    def on_message(self, msg, source, ctx):
        if self.parent is None:
            self.parent = source
            ctx.broadcast(msg)
sim = af.Simulation(nodes=4 * [Flood], topology="line", seed=1)
sim.hold()
sim.tell("n1", "go")
sim.watch(state="parent", edges="parent")
"""


def test_custom_nodes_on_their_graph_take_colours_and_can_be_killed_and_partitioned(sheet):
    book = sheet(FLOOD)
    assert book.run()
    view = book.at("af-player")
    graph = view.locator(".af-topology")
    expect(graph.locator(".af-message")).to_have_count(1)
    view.get_by_role("button", name="deliver go to n2").click()
    expect(graph).to_contain_text("n2 → n1")
    graph.get_by_role("button", name="n2: up, parent n1").click()
    view.get_by_test_id("af-kill").click()
    expect(graph).to_contain_text("n2: crashed")
    box, mouse = graph.bounding_box(), book.page.mouse
    mouse.move(box["x"] + box["width"] / 2, box["y"] + 2)
    mouse.down()
    mouse.move(box["x"] + box["width"] / 2, box["y"] + 90)
    mouse.up()
    expect(graph).to_contain_text("partition")


SHOW_TOP = "root => root.scrollIntoView({block: 'start'})"
SPARE_PX = """root => root.closest('.jp-WindowedPanel-outer').clientHeight + root.getBoundingClientRect().top
    - Math.max(...[...root.querySelectorAll('.af-story, .af-deck, .af-event, .af-explanation, .af-ringsvg, .af-logs')]
        .map(each => each.getBoundingClientRect().bottom))"""


def projected(sheet, cell):
    """Run a cell in a window of its own, of a projector's size, with all of JupyterLab's bars and its file browser."""
    book = sheet(cell, width=1280, height=720, device_scale_factor=1)
    assert book.run()
    book.command("application:set-mode", {"mode": "multiple-document"})
    book.command("filebrowser:toggle-main")
    expect(book.page.locator("#filebrowser")).to_be_visible()
    return book


def assert_fits(view):
    assert view.evaluate(SPARE_PX) >= 0
    expect(view.locator(".af-before")).to_have_count(0)  # every log is whole


def test_masters_logs_and_sentence_fit_a_projector_in_every_step_of_every_scenario(sheet):
    book = projected(
        sheet,
        "import agentflow as af\nfrom agentflow.labs.scenarios import SCENARIOS\n"
        "sims = [af.scenario(name) for name in SCENARIOS]\ndisplay(*sims)",
    )
    views = book.page.get_by_test_id("af-player")
    expect(views).to_have_count(6)
    for view in views.all():
        view.evaluate(SHOW_TOP)
        for step in itertools.count(1):
            expect(view.get_by_test_id("af-story")).to_contain_text(f"step {step} of")
            assert_fits(view)
            if view.get_by_test_id("af-next").is_disabled():
                break
            view.get_by_test_id("af-next").press("Enter")


def test_a_class_sees_the_crashed_log_of_figure_8_and_nothing_of_the_future(sheet):
    book = sheet("import agentflow as af\naf.scenario('figure 8')")
    assert book.run()
    view, story = book.at("af-player"), book.at("af-story")
    book.at("af-hide").press("Space")
    expect(story).to_contain_text("What happens next?")
    for step in range(2, 7):
        book.page.keyboard.press("n")
        expect(story).to_contain_text(f"step {step} of")
    expect(view.locator(".af-indices")).to_have_text("index123")
    expect(view.locator(".af-log", has_text="crashed").locator(".af-cell")).to_have_text(["1no-op", "2no-op"])
    expect(view.get_by_title("entry 2 of term 1, not known to be committed: set x = 1")).to_have_count(3)
    assert not re.search("term 4|crashes again", view.inner_html())
    book.page.keyboard.press("h")
    expect(story).to_contain_text("crashes again")


FIGURE_7 = """
import agentflow as af
from agentflow.labs import algorithms
LOGS = dict(L="1114455666", a="111445566", b="1114", c="11144556666", d="111445566677", e="1114444", f="11122233333")
class Given(algorithms.raft.node):
    def on_start(self, ctx):
        super().on_start(ctx)
        self.stable.update(term=7, log=[(int(term), "x") for term in LOGS[ctx.id]])
sim = af.Simulation(nodes=dict.fromkeys(LOGS, Given), seed=1)
sim
"""


def test_the_seven_logs_of_figure_7_are_whole_and_fit_a_projector(sheet):
    view = projected(sheet, FIGURE_7).at("af-player")
    whole = ["123456789101112", *re.findall(r'"(\d+)"', FIGURE_7)]
    expect(view.locator(".af-cells")).to_have_text(whole)
    view.locator("[data-node=d]").click()
    view.get_by_role("button", name="time out d").click()
    expect(view.locator(".af-logs")).to_contain_text("candidate, term 8")
    view.get_by_test_id("af-kill").click()
    expect(view.locator(".af-logs")).to_contain_text("crashed")
    expect(view.locator(".af-cells")).to_have_text(whole)
    assert_fits(view)
    expect(view).not_to_contain_text("line: snapshot")


def test_overwritten_entries_are_marked_and_a_crashed_node_shows_its_disk(sheet):
    repair = "sim.timeout('L')\nsim.run_until(lambda s: len(s.node('f').stable['log']) == 10)\nsim"
    book = sheet(FIGURE_7 + repair)
    assert book.run()
    view = book.at("af-player")
    expect(book.at("af-event")).to_contain_text("f overwrites its entries 4 to 11")
    expect(view.locator(".af-overwritten")).to_have_text(list("44556663"))
    for node in "af":
        view.locator(f"[data-node={node}]").click()
    book.at("af-kill").click()
    expect(view.locator(".af-numbers", has_text="on its disk")).to_have_text(
        2 * ["on its disk: term 8voted for L"]
    )
    expect(book.at("af-line")).to_have_text("sim.kill('a'); sim.kill('f')")


def test_the_legend_explains_the_line_of_a_snapshot(sheet):
    compacted = FIGURE_7.replace("term=7,", "term=7, base=2,")
    expect(projected(sheet, compacted).at("af-player")).to_contain_text("line: snapshot")


def test_a_follower_that_is_timed_out_in_vain_is_explained_within_sight(sheet):
    book = sheet("import agentflow as af\naf.Simulation(masters=5, seed=7).run_for(4)", height=720)
    assert book.run()
    view = book.at("af-player")
    book.at("af-kill").click()
    view.locator("[data-node=master-3]").click()
    view.get_by_role("button", name="time out master-3").click()
    book.at("af-until").click()
    expect(book.at("af-note")).to_contain_text(re.compile("ignored master-3.*check_quorum=False"))
    assert_fits(view)
