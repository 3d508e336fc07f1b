"""A task's card in a real browser: its stack while it runs, and then its values."""

import pytest
from playwright.sync_api import expect

JOB = """
import agentflow as af, pandas as pd, os, threading
from matplotlib.figure import Figure
def load():
    shops = ["<img src=x onerror=alert(1)>", "north", "south", "east"] * 250
    return pd.DataFrame({"<b>shop</b>": shops, "day": pd.date_range("2024-01-01", periods=1000), "price": 1.25})
def approval():
    while not os.path.exists(GATE):
        threading.Event().wait(0.2)
def chart(sales, title):
    approval()
    return Figure(figsize=(4, 2)).subplots(subplot_kw={"title": title}).plot(sales.price.cumsum())[0].figure
cluster = af.Cluster(masters=1, workers=1)
flow = af.Workflow("sales")
flow.add(chart, flow.add(load), "Sales")
run = cluster.submit(flow)
run.watch()
"""


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.parametrize("theme", ["light", pytest.param("dark", marks=pytest.mark.long)])
def test_a_card_shows_where_a_task_is_and_then_what_it_returned(sheet, pictures, theme, tmp_path):
    book = sheet(f"GATE = {str(tmp_path / 'gate')!r}", JOB, dark=theme == "dark")
    assert book.run()
    book.at("af-find").fill("chart")
    book.at("af-find").press("Enter")
    card, given = book.at("af-detail"), book.at("af-given")
    expect(card).to_contain_text("in approval: `threading.Event().wait(0.2)`, inside threading.Event.wait.")
    expect(book.at("af-stack")).to_contain_text("in chart: approval()")
    expect(given).to_contain_text("DataFrame of 1,000 rows × 3 columns")
    expect(given).to_contain_text("<img src=x onerror=alert(1)>")
    expect(given.locator("img, b")).to_have_count(0)
    expect(card.get_by_role("button", name="load")).to_have_count(1)
    assert card.inner_text().count("running") == 1
    card.screenshot(path=pictures / f"card-running-{theme}.png")

    (tmp_path / "gate").touch()
    expect(book.at("af-returned").locator("img")).to_be_visible()
    expect(book.at("af-stack")).to_have_count(0)
    card.screenshot(path=pictures / f"card-done-{theme}.png")
    given.get_by_role("button", name="load").click()
    expect(book.at("af-returned").locator("tbody tr")).to_have_count(5)
