"""A call that gets the node of a parsed page sees that page, as it does in a loop."""

import pickle
from typing import Any
from xml.dom import minidom

import pandas as pd
import pytest
from cached import observing
from polling import SOON

import agentflow as af
from agentflow.objects.copying import CopyContext
from agentflow.serialization.pickling import dumps

bs4 = pytest.importorskip("bs4")
etree = pytest.importorskip("lxml.etree")
html = pytest.importorskip("lxml.html")
objectify = pytest.importorskip("lxml.objectify")

PRICES = ["0 EUR", "10 EUR", "20 EUR"]


def markup(offers=3, step=10):
    """Return a page whose headings differ only in their surroundings."""
    return "<div>" + "".join(f"<h2>Item</h2><p>{step * n} EUR</p>" for n in range(offers)) + "</div>"


def soup(offers=3, step=10, parser="html.parser"):
    return bs4.BeautifulSoup(markup(offers, step), parser)


def price(node):
    if isinstance(node, bs4.PageElement):
        return node.find_next("p").get_text()
    return node.nextSibling.firstChild.data if isinstance(node, minidom.Node) else node.getnext().text


def round_trip(value):
    return pickle.loads(dumps(value))


HEADINGS = {
    "html.parser": lambda: soup().find_all("h2"),
    "soup by lxml": lambda: soup(parser="lxml").find_all("h2"),
    "texts": lambda: soup().find_all(string="Item"),
    "objectify": lambda: objectify.fromstring(markup()).findall("h2"),
    "minidom": lambda: minidom.parseString(markup()).getElementsByTagName("h2"),
    "etree": lambda: etree.fromstring(markup()).findall("h2"),
    "lxml.html": lambda: html.fromstring(markup()).findall("h2"),
}
UNPICKLABLE = ("etree", "lxml.html")


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1) as cluster:
        yield cluster


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("kind", HEADINGS)
def test_the_items_of_a_map_keep_their_page(cluster, kind):
    assert cluster.map(price, HEADINGS[kind]()).result(timeout=SOON) == PRICES


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("executor", ["processes", "auto"])
def test_in_a_process_they_keep_it_or_are_refused(cluster, executor):
    for kind, headings in HEADINGS.items():
        run = cluster.map(price, headings(), executor=executor)
        if kind in UNPICKLABLE and executor == "processes":
            assert "Element) cannot be pickled" in str(run.exception(SOON))
        else:
            assert run.result(timeout=SOON) == PRICES


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_a_result_keeps_its_page_for_the_next_task(cluster, executor):
    heading = cluster.submit(lambda: soup(offers=300).find_all("h2")[2], executor=executor)
    assert cluster.submit(price, heading, executor=executor).result(timeout=SOON) == "20 EUR"


def test_a_node_is_shared_wherever_it_is_in_a_value_and_the_rest_is_copied():
    class Offer(pytest.importorskip("pydantic").BaseModel):  # which has its own `__deepcopy__`
        heading: Any
        notes: list

    heading = soup().h2
    table = pd.DataFrame({"offer": [{"heading": heading}], "text": pd.Series([heading.string], dtype=object)})
    offer = Offer(heading=heading, notes=[])
    table_copy, offer_copy = (CopyContext().copy_all(each) for each in (table, offer))
    assert table_copy.offer[0] is not table.offer[0]
    assert table_copy.offer[0]["heading"] is heading
    assert table_copy.text[0] is heading.string
    assert offer_copy.heading is heading
    assert offer_copy.notes is not offer.notes


def test_a_whole_document_and_a_node_without_a_parent_are_copied():
    for value in (soup(), soup().div.extract(), etree.fromstring(markup())):
        assert CopyContext().copy_all(value) is not value


PAGE = '<!DOCTYPE div SYSTEM "offers.dtd"><?style plain?><div><h2 id="a" class="new">Item</h2>,<p>0 EUR</p></div><!--end-->'

QUERIES = {
    "text": (lambda root: root.xpath("//h2/text()"), lambda text: text.getparent().getnext().text),
    "tail": (lambda root: root.xpath("text()"), lambda text: (text.is_tail, text.getparent().tag)),
    "attribute": (lambda root: root.xpath("//@id"), lambda text: (text.attrname, price(text.getparent()))),
    "computed string": (lambda root: [root.xpath("string(//p)")], lambda text: (text, text.getparent())),
    "comment": (lambda root: root.xpath("/comment()"), lambda node: node.getprevious().tag),
    "instruction": (lambda root: root.xpath("/processing-instruction()"), lambda node: node.getnext().tag),
    "root": (lambda root: root.xpath("/div"), lambda root: etree.tostring(root.getroottree())),
    "subtree": (lambda root: [etree.ElementTree(root[0])], lambda tree: price(tree.getroot())),
    "classes": (lambda root: [html.Classes(root[0].attrib)], sorted),
}


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("kind", QUERIES)
def test_what_a_query_returns_keeps_its_document_as_an_item_an_argument_and_a_result(cluster, kind):
    query, read = QUERIES[kind]
    found = query(etree.fromstring(PAGE)) * 40  # a long list is copied in another way
    expected = list(map(read, found))
    assert cluster.map(read, found).result(timeout=SOON) == expected
    assert (
        cluster.map(lambda at, found: read(found[at]), range(40), found=found).result(timeout=SOON)
        == expected
    )
    assert list(map(read, cluster.submit(lambda: found).result(timeout=SOON))) == expected


def test_a_write_to_the_attributes_of_an_element_edits_the_page(cluster):
    def mark(attributes):
        attributes["seen"] = "yes"

    root = etree.fromstring(markup())
    cluster.map(mark, [heading.attrib for heading in root.iter("h2")]).result(timeout=SOON)
    assert root.xpath("//@seen") == ["yes"] * 3


def test_strings_and_attributes_are_pickled_without_their_document():
    root = etree.fromstring(PAGE)
    assert round_trip([root.xpath("//@id"), root[0].attrib]) == [["a"], {"id": "a", "class": "new"}]
    assert list(round_trip(html.Classes(root[0].attrib))) == ["new"]


def test_a_node_of_selectolax_is_not_taken_for_a_one_shot_iterator(cluster):
    node = pytest.importorskip("selectolax.lexbor").LexborHTMLParser(markup()).css_first("h2")
    assert (
        cluster.map(lambda _, node: node.next.text(), range(2), node=node).result(timeout=SOON)
        == ["0 EUR"] * 2
    )
    assert cluster.submit(lambda: node).result(timeout=SOON) is node


def titles(step, offers=3):
    return etree.fromstring(markup(offers, step)).xpath("//h2/text()")


def price_beside(title):
    return title.getparent().getnext().text


@pytest.mark.filterwarnings("error")
def test_the_results_for_a_string_outlast_a_change_elsewhere_in_its_page(cluster, tmp_path):
    observing(cluster)
    earlier = cluster.map(len, titles(10, offers=400)).wait(SOON)
    assert cluster.map(len, titles(1, offers=400), reuse=earlier).wait(SOON).frames.attempts().empty
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cached:
        cached.map(len, titles(10)).result(timeout=SOON)
        assert cached.map(len, titles(1)).wait(SOON).frames.attempts().empty


@pytest.mark.filterwarnings("ignore:.*(reuse|not stored in the cache)")
def test_they_do_not_if_the_function_goes_from_the_string_to_the_page(cluster, tmp_path):
    earlier = cluster.map(price_beside, titles(10)).wait(SOON)
    assert cluster.map(price_beside, titles(1), reuse=earlier).result(timeout=SOON)[1] == "1 EUR"
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cached:
        for step in (10, 1):
            assert cached.map(price_beside, titles(step)).result(timeout=SOON)[1] == f"{step} EUR"
        for step in (20, 2):
            flow = af.Workflow()
            flow.map(price_beside, flow.add(titles, step))
            assert cached.submit(flow).result(timeout=SOON)[1] == f"{step} EUR"


def test_the_attributes_of_a_record_of_iterparse_are_copied(tmp_path):
    (path := tmp_path / "offers.xml").write_text(PAGE)
    ((_, record),) = etree.iterparse(path, tag="h2")
    attributes, (text,) = CopyContext().copy_all([record.attrib, record.xpath("text()")])
    record.clear()
    assert (attributes["id"], text, text.getparent()) == ("a", "Item", None)


def test_a_record_of_iterparse_may_be_cleared_after_its_submission(cluster, gate, tmp_path):
    (path := tmp_path / "offers.xml").write_text(markup())
    runs = []
    for _, record in etree.iterparse(path, tag="p"):
        runs.append(cluster.submit(lambda record, _: record.text, record, cluster.submit(gate.passed)))
        record.clear()
    gate.open()
    assert [run.result(timeout=SOON) for run in runs] == PRICES


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("parser", ["html.parser", "lxml", "html5lib"])
def test_the_pickle_of_a_long_and_edited_page_has_the_same_tree(parser):
    pytest.importorskip(parser)
    page = soup(offers=300, parser=parser)
    page.h2["title"] = page.h2.string
    page.h2.append("beside another text")
    page.p.append(bs4.Comment("a comment"))
    originals = list(page.descendants)
    copies = round_trip(originals)
    copied_page = copies[0].parent
    assert copied_page is not page
    assert str(copied_page) == str(page)
    assert list(map(id, copied_page.descendants)) == list(map(id, copies))
    assert list(map(type, copies)) == list(map(type, originals))
    assert copied_page.select_one("p + h2").previous_sibling is copied_page.p
    assert str(copied_page.new_tag("br")) == "<br/>"


def test_each_copy_of_a_tag_without_a_parent_is_the_parent_of_its_own_children():
    tag = soup(offers=1).div.extract()
    first, second = round_trip(tag), round_trip(tag)
    first.p.decompose()
    assert (str(first), str(second)) == ("<div><h2>Item</h2></div>", str(tag))


def test_nodes_that_are_pickled_one_by_one_share_one_copy_of_their_page():
    first, second, _ = (round_trip(round_trip(heading)) for heading in soup().find_all("h2"))
    assert first.find_next("h2") is second


def test_they_share_neither_an_equal_page_nor_an_edited_one():
    page = soup()
    first = round_trip(page.p)
    assert round_trip(soup().p) is not first
    first.string = "sold out"
    second = round_trip(page.p)
    assert second.string == "0 EUR"
    page.p["class"] = "new"
    assert round_trip(page.p)["class"] == "new"


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    "find",
    [
        lambda step: soup(300, step).find_all("h2")[:3],
        lambda step: soup(300, step).find_all(string="Item")[:3],
        lambda step: objectify.fromstring(markup(300, step)).findall("h2")[:3],
    ],
    ids=["tags", "texts", "objectify"],
)
def test_the_cache_knows_a_node_by_its_page_and_its_place(find, tmp_path):
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        assert cluster.map(price, find(10)).result(timeout=SOON) == PRICES
        again = cluster.map(price, find(10)[::-1])
        assert again.result(timeout=SOON) == PRICES[::-1]
        assert again.frames.attempts().empty
        assert cluster.map(price, find(1)).result(timeout=SOON) == ["0 EUR", "1 EUR", "2 EUR"]


@pytest.mark.filterwarnings("ignore:.*reuse")
@pytest.mark.parametrize(
    "offers", [3, pytest.param(200, marks=pytest.mark.slow)]
)  # the hashing of many arguments is deferred
def test_reuse_is_not_misled_by_an_edit_of_the_page(cluster, offers):
    page = soup(offers)
    earlier = cluster.map(price, list(page.find_all("h2"))).wait()
    page.div.insert(0, page.find_all("h2")[-1])
    for page_now in (page, soup(offers)):
        headings = list(page_now.find_all("h2"))
        assert cluster.map(price, headings, reuse=earlier).result(timeout=SOON) == list(map(price, headings))


def test_a_check_does_not_blame_the_run_for_what_its_calls_have_removed_from_the_page(cluster):
    assert cluster.map(price, soup().find_all("h2")).check()
    run = cluster.map(lambda tag: [each.extract().text for each in tag.find_all("p")], [soup().div])
    assert run.check().outcome == "unknown"


def test_a_check_compares_the_nodes_in_a_result_by_their_markup(cluster):
    assert cluster.map(lambda offers: soup(offers).h2.string, [30]).check()
