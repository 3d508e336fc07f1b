"""A button does what it says, once, and only while it can."""

import pytest
from clicks import click_twice
from playwright.sync_api import expect

pytestmark = pytest.mark.slow

WAITING = """import agentflow as af
cluster = af.Cluster(masters=5, workers=2, config=af.RaftConfig.fast())
runs = [cluster.submit(af.Workflow(name).add(int, group="gpu").flow) for name in ("first", "second", "third")]
cluster"""

FAILING = """import agentflow as af
cluster = af.Cluster(masters=1, workers=1)
calls = []
def parse(text):
    calls.append(text)
    return float(text)
flow = af.Workflow("prices")
flow.map(parse, [f"{n},5" if n % 4 == 0 else str(n) for n in range(40)])
flow.map(abs, range(30), group="gpu")
run = cluster.submit(flow)
for _ in zip(range(40), run.as_completed(progress=False)):
    pass
run.cancel()
run.wait()"""


@pytest.mark.smoke
def test_a_second_click_neither_acts_on_the_next_thing_nor_undoes_the_first(sheet):
    book = sheet(WAITING, height=900)
    book.run()
    page = book.page

    def button(name):
        return page.get_by_role("button", name=name, exact=True)

    click_twice(page, page.get_by_test_id("af-run-row").get_by_role("button", name="cancel").first)
    expect(book.at("af-cluster")).to_contain_text("1 cancelled")
    click_twice(page, button("kill worker-1"))
    expect(button("restart worker-1")).to_be_visible()
    click_twice(page, button("kill leader"))
    # Actions run in order, so the earlier ones are over when this one answers.
    button("check").click()
    expect(button("check")).to_be_enabled()
    expect(book.at("af-line")).to_have_text("cluster.check()")
    assert book.execute("print(sum(run.done for run in runs))") == "1\n"
    assert book.execute("print(sum(each.state == 'down' for each in cluster.masters.values()))") == "1\n"
    button("restart worker-1").click()
    expect(button("kill worker-1")).to_be_visible()


def test_failures_open_on_screen_and_their_retry_leaves_the_cancelled_tasks(sheet, pictures):
    book = sheet(FAILING, height=720)
    book.run()
    view = book.at("af-run")
    for opener in ("✗ 10 failed", "and 7 more"):
        view.get_by_role("button", name=opener).click()
        failures = book.at("af-failure-list")
        expect(failures.locator("tbody tr")).to_have_count(10)
        for text in ("parse('12,5')", "could not convert string to float: '12,5'"):
            expect(failures.get_by_text(text)).to_be_in_viewport(ratio=0.99)
    book.page.screenshot(path=pictures / "failures.png")
    click_twice(book.page, view.get_by_role("button", name="retry failed tasks"))
    expect(view).to_contain_text("50 attempts")
    expect(view).to_contain_text("30 cancelled")
    view.get_by_role("button", name="run 30 cancelled tasks").click()
    expect(view).to_contain_text("30 ready")
    assert book.execute("print(len(calls))") == "50\n"


@pytest.mark.parametrize("end", ["reassign", "close", "restart"])
def test_a_finished_run_loses_its_buttons_when_they_can_do_nothing(sheet, end):
    cells = {"reassign": "run = None", "close": "cluster.close()", "restart": "pass"}
    book = sheet(FAILING.replace("run.wait()", "display(run.wait())"), cells[end])
    book.command("notebook:run-cell-and-select-next")
    buttons = book.at("af-run").locator(".af-head .af-button")
    expect(buttons).to_have_count(3)
    book.command("notebook:run-cell")
    if end == "restart":
        book.evaluate("() => window.jupyterapp.shell.currentWidget.sessionContext.restartKernel()")
    expect(buttons).to_have_count(0, timeout=20_000)
    expect(book.at("af-run")).to_contain_text("10 failed")


def test_the_player_steps_at_every_click(sheet):
    book = sheet("import agentflow as af\nsim = af.Simulation(masters=3, seed=1)\nsim.run_for(5).watch()")
    book.run()
    book.at("af-kill").click()
    expect(book.at("af-kill")).to_contain_text("restart")
    book.execute("steps = []; sim.watch().on_msg(lambda _, said, __: steps.append(said.get('do')))")
    click_twice(book.page, book.at("af-step"))
    click_twice(book.page, book.at("af-kill"))
    expect(book.at("af-line")).to_contain_text("restart")
    assert (
        book.execute("print(*filter({'step', 'kill', 'restart'}.__contains__, steps))")
        == "step step restart\n"
    )
