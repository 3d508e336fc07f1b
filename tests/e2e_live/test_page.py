"""The page without a notebook: the way from the cluster to a traceback, on a phone too, and back after an outage."""

import re
import time
from contextlib import closing

import pytest
from clicks import click_twice
from playwright.sync_api import expect

import agentflow as af

pytestmark = pytest.mark.slow

HOSTILE = "<img src=x onerror=alert(1)>'&</script><script>alert(2)</script>"


def broken():
    raise ValueError(HOSTILE)


def busy(name="etl"):
    """A cluster with a run of 50 tasks of which one failed."""
    cluster = af.Cluster(masters=3, workers=2, name=name)
    flow = af.Workflow(HOSTILE)
    flow.map(abs, range(50), id="scan")
    flow.add(broken, id="load/a b")
    cluster.submit(flow).wait(60)
    return cluster


@pytest.fixture
def visit(chrome):
    """Open pages; in none of them an error may be on the console."""
    problems, opened = [], []

    def opening(url, *, width=1400, dark=False):
        context = chrome.new_context(
            viewport={"width": width, "height": 900}, color_scheme="dark" if dark else "light"
        )
        opened.append(context)
        page = context.new_page()
        page.on("console", lambda message: problems.append(message.text))
        page.on("pageerror", lambda error: problems.append(str(error)))
        page.on("dialog", lambda dialog: problems.append(dialog.message))
        page.goto(url)
        return page

    yield opening
    for context in opened:
        context.close()
    # Chromium itself reports a server that is gone.
    assert not [each for each in problems if "ERR_CONNECTION_REFUSED" not in each]


def test_links_lead_from_the_cluster_to_a_traceback_and_back_there_on_a_phone(visit, pictures):
    with closing(busy(HOSTILE)) as cluster:
        url = cluster.serve(0).url
        page = visit(url)
        panel = page.get_by_test_id("af-cluster")
        expect(panel).to_contain_text("quorum 3 of 3")
        expect(page.locator(":is(button, [role=button]):not(.af-sort, .af-reign, .af-fold)")).to_have_count(
            3
        )  # the masters: nothing here changes anything
        page.screenshot(path=pictures / "page-light.png", full_page=True)
        page.get_by_test_id("af-run-row").get_by_role("link", name="run-1", exact=True).click()
        expect(page.get_by_test_id("af-run")).to_contain_text("50 done")
        page.get_by_test_id("af-failure").click()
        expect(page.get_by_test_id("af-traceback")).to_contain_text(f"ValueError: {HOSTILE}")
        expect(page).to_have_url(re.compile(r"/#/run/run-1/load%2Fa%20b$"))

        # An address that is typed, or gone back to, chooses too.
        page.evaluate("window.location.hash = '#/run/run-1/scan[7]'")
        expect(page.get_by_test_id("af-detail")).to_contain_text("'scan[7]' completed")
        page.evaluate("window.location.hash = '#/run/run-1'")
        expect(page.get_by_test_id("af-detail")).to_have_count(0)
        page.get_by_test_id("af-failure").click()
        expect(page).to_have_url(re.compile(r"/#/run/run-1/load%2Fa%20b$"))

        phone = visit(f"{url}{page.url[page.url.index('#') :]}", width=390, dark=True)
        expect(phone.get_by_test_id("af-traceback")).to_contain_text("ValueError")
        phone.screenshot(path=pictures / "page-phone-dark.png", full_page=True)
        expect(phone.locator(".page")).to_have_css("background-color", "rgb(24, 33, 41)")
        expect(phone.get_by_role("button", name="retry")).to_have_count(0)
        cluster.submit(af.Workflow("monthly revenue reconciliation " * 4, ["only"])).wait(60)
        phone.get_by_role("link", name="runs", exact=True).click()
        states = phone.locator("td[data-column='state']")
        expect(states).to_have_text(["done", "failed"])
        expect(states.first).to_be_in_viewport(ratio=1)
        expect(phone.locator("td[data-column='submitted']").first).to_have_text(
            re.compile(r"^\d{4}-[\d :-]{14}$")
        )
        phone.get_by_role("button", name="tasks").click()
        expect(phone.locator("th[aria-sort='ascending']")).to_have_text("tasks")
        phone.get_by_role("button", name="tasks").click()
        expect(states).to_have_text(["failed", "done"])
        phone.screenshot(path=pictures / "page-phone-runs.png")
        for place in ("cluster", "workers", "refused"):
            phone.get_by_role("link", name=place, exact=True).click()
            expect(phone.locator("main section")).to_have_count(2 if place == "cluster" else 1)
            assert phone.evaluate("document.documentElement.scrollWidth") == 390
        phone.goto(phone.url.replace("refused", "run/none"))
        expect(phone.get_by_test_id("missing")).to_contain_text("there is no run 'none'")


def test_the_page_says_that_the_cluster_is_gone_and_comes_back_with_it(visit):
    token = "the same after a restart"
    with closing(busy()) as cluster:
        served = cluster.serve(0, token=token)
        page = visit(served.url)
        expect(page.get_by_test_id("af-cluster")).to_contain_text("leader")
    expect(page.get_by_test_id("trouble")).to_contain_text("The cluster was closed.")
    expect(page.get_by_test_id("af-cluster")).to_contain_text("closed")
    port = int(re.search(r":(\d+)/", served.url)[1])
    with closing(busy("again")) as cluster:
        cluster.serve(port, token=token, control=True)
        expect(page.get_by_test_id("af-cluster")).to_contain_text("again")
        expect(page.get_by_test_id("trouble")).to_have_count(0)
        page.get_by_role("button", name="kill leader").click()
        expect(page.get_by_test_id("af-line")).to_contain_text("cluster.kill('master-")


def test_after_many_elections_the_newest_leaders_are_named_within_their_part(visit):
    with af.Cluster(masters=3, workers=0) as cluster:
        for _ in range(6):
            cluster.kill(gone := cluster.leader)
            while cluster.leader in (None, gone):
                time.sleep(0.02)
            cluster.restart(gone)
        page = visit(cluster.serve(0).url)
        reigns = page.locator(".af-reign")
        expect(reigns.last).to_contain_text(cluster.leader)
        for width in (1400, 800, 500):
            page.set_viewport_size({"width": width, "height": 900})
            page.wait_for_function(
                """() => {
                    const all = [...document.querySelectorAll('.af-reign')];
                    const part = all[0].closest('.af-part').getBoundingClientRect();
                    return all.at(-1).getBoundingClientRect().right <= part.right
                        && all.every(each => [...each.children].every(word => word.scrollWidth <= each.clientWidth));
                }"""
            )
        expect(page.get_by_text(re.compile(r"^and \d earlier$"))).to_be_visible()


def test_a_read_only_page_opens_conversations_and_the_runs_of_a_row_but_steers_nothing(visit):
    with closing(af.Cluster(masters=1, workers=1)) as cluster:
        runs = [cluster.submit(abs, n, group="gpu") for n in range(2)]
        cluster.agent("writer").on("task_request")(lambda message: "a draft")
        cluster.agent("editor").request("writer", timeout_ms=60_000).result()
        page = visit(cluster.serve(0).url, width=1280, dark=True)
        page.get_by_role("button", name="writer → editor").click()
        expect(page.locator(".af-mail-step")).to_contain_text(["task_request", "task_response"])
        expect(page.get_by_test_id("af-agents")).not_to_contain_text("a draft")
        page.get_by_role("button", name="2 runs").click()
        expect(page.get_by_label(re.compile("^(priority of|drain|cancel) "))).to_have_count(0)
        page.locator(".af-members").get_by_role("link", name=runs[1].id).click()
        expect(page.get_by_test_id("af-run")).to_contain_text("run-2, 1 task")


def test_a_double_click_on_the_page_cancels_one_run(visit):
    with closing(af.Cluster(masters=1, workers=1)) as cluster:
        runs = [cluster.submit(function, group="gpu") for function in (int, str, list)]
        page = visit(cluster.serve(0, control=True).url)
        cancel = page.get_by_test_id("af-run-row").get_by_role("button", name="cancel")
        expect(cancel).to_have_count(3)
        click_twice(page, cancel.first)
        page.get_by_role("button", name="check", exact=True).click()
        expect(page.get_by_test_id("af-line")).to_have_text("cluster.check()")
        assert sum(run.done for run in runs) == 1
