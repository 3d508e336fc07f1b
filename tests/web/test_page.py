"""The page without a real browser: who is let in, who may change something, and what several browsers share."""

import asyncio
import socket
from urllib.parse import urlsplit

import pytest

import agentflow as af
from agentflow.errors import InvalidConfig
from agentflow.web.access import Access


class Talker:
    """A node that greets the others."""

    def on_start(self, ctx):
        ctx.broadcast({"type": "HELLO"})


def test_a_browser_shows_the_token_once_and_its_address_does_not_keep_it(page, play):
    async def visit(browser):
        one, other = browser(page), browser(page)
        assert (await one.get(one.root)).code == 403
        entered = await one.get(page.url)
        assert (entered.code, entered.headers["Location"]) == (302, "./")
        assert "HttpOnly" in entered.headers["Set-Cookie"]
        start = await one.get(one.root)
        assert b"page.js" in start.body
        assert "script-src 'self';" in start.headers["Content-Security-Policy"]
        for name in ("page.js", "page.css", "views/cluster.js", "views/views.css"):
            assert (await one.get(one.root + name)).code == 200, name
            assert (await other.get(one.root + name)).code == 403, name
        assert (await one.get(f"{one.root}views/none.js")).code == 404
        assert (await other.get(f"{one.root}?token=guess")).code == 403
        with pytest.raises(Exception, match="403"):
            await other.connect(Cookie="")

    play(visit)


def test_neither_a_strange_name_nor_a_page_of_somebody_else_leads_in(page, play):
    async def visit(browser):
        one = await browser(page).connect()
        refused = await one.get(one.root, Host="evil.example")
        assert (refused.code, b"evil.example" in refused.body) == (403, True)
        for headers in ({"Host": "evil.example"}, {"Origin": "http://127.0.0.1:1"}, {"Origin": "null"}):
            with pytest.raises(Exception, match="403"):
                await one.connect(**headers)
        await one.connect(Origin=one.root.rstrip("/"))

    play(visit)


def test_a_proxy_is_known_by_its_name(cluster, play):
    page = cluster.serve(0, public_host="af.lab")

    async def visit(browser):
        one = await browser(page).connect(Host="af.lab", Origin="https://af.lab")
        entered = await one.get(page.url, Host="af.lab", **{"X-Forwarded-Proto": "https"})
        assert "Secure" in entered.headers["Set-Cookie"]

    play(visit)
    page.close()


@pytest.mark.parametrize("given", ["af.lab:8443", "AF.lab:8443", "https://af.lab:8443/etl/"])
def test_a_proxy_with_a_port_is_known_and_pages_of_its_other_ports_are_not(given):
    access = Access(public_host=given)
    assert access.is_known_host("af.lab:8443")
    assert access.is_known_host("af.lab"), "nginx's $host has no port"
    assert not access.is_known_host("other.lab:8443")
    assert access.is_same_origin("https://af.lab:8443", "127.0.0.1:6768")
    for origin in ("https://af.lab", "https://af.lab:9000", "https://af.lab:x", "null"):
        assert not access.is_same_origin(origin, "127.0.0.1:6768")
    assert Access(public_host="af.lab:443").is_same_origin("https://af.lab", "127.0.0.1:6768")


@pytest.mark.parametrize("given", ["af.lab:port", "af lab", "*.lab", "a.lab,b.lab", ":8443", "[::1", 8443])
def test_a_public_host_that_could_never_match_is_refused(given):
    with pytest.raises(af.InvalidConfig, match="is not a host name"):
        Access(public_host=given)


@pytest.mark.parametrize("origin", ["", "https://hub.lab"])
def test_on_a_jupyterhub_the_link_leads_through_the_proxy(cluster, play, monkeypatch, origin):
    monkeypatch.setenv("JUPYTERHUB_SERVICE_PREFIX", "/user/ada/")
    monkeypatch.setenv("JUPYTERHUB_PUBLIC_URL", origin and f"{origin}/user/ada/")
    page = cluster.serve(0, public_host=None if origin else "hub.lab")
    local = urlsplit(page.url)
    assert local.hostname == "127.0.0.1"
    assert f"href='{origin}/user/ada/proxy/{local.port}/?{local.query}'" in page._repr_html_()

    async def visit(browser):
        await browser(page).connect(Host="hub.lab", Origin="https://hub.lab")

    play(visit)
    page.close()


def test_whoever_may_only_look_can_ask_and_changes_nothing(cluster, page, play):
    async def visit(browser):
        one = await browser(page).connect()
        await one.open("cluster")
        for what in ("do", "ask"):
            answer = await one.ask("cluster", what, "kill", node="master-1")
            assert "read only" in answer["error"]
        await one.open("run/run-1")
        for action in ("cancel", "retry"):
            assert "read only" in (await one.ask("run/run-1", "do", action))["error"]
        assert "abs" in (await one.ask("run/run-1", "ask", "explain", task=0))["text"]

    play(visit)
    assert all(master is not None for master in cluster.masters_up().values())


def test_a_run_that_is_tried_again_goes_on_before_those_who_watch_it(cluster, page, play):
    tries = []

    def second_time_lucky():
        tries.append(1)
        return 1 / (len(tries) - 1)

    run = cluster.submit(second_time_lucky).wait(60)

    async def visit(browser):
        one = await browser(page).connect()
        address = f"run/{run.id}"
        await one.open(address)
        await one.until(lambda: one.snapshot(address).get("frozen"))
        assert one.snapshot(address)["failed"] == 1
        await asyncio.to_thread(lambda: run.retry().wait(60))
        await one.tell(to=address, content={"what": "seen"})
        await one.until(lambda: one.snapshot(address)["failed"] == 0)

    play(visit)


def test_with_control_a_click_does_what_it_says(cluster, play):
    page = cluster.serve(0, control=True)

    async def visit(browser):
        one = await browser(page).connect()
        await one.open("cluster")
        answer = await one.ask("cluster", "do", "kill", node="master-1")
        assert (answer["line"], answer["error"]) == ("cluster.kill('master-1')", "")
        await one.until(lambda: one.snapshot("cluster")["masters"][0]["state"] == "down")
        await one.ask("cluster", "do", "restart", node="master-1")

    play(visit)
    page.close()


def test_browsers_share_a_view_and_each_gets_its_own_answers(cluster, page, play):
    async def visit(browser):
        one, other = await browser(page).connect(), await browser(page).connect()
        await one.open("cluster")
        await other.open("cluster")
        assert len(page.views.feed._views) == 1, "the cluster is read once for both"
        await one.ask("cluster", "do", "kill", node="master-1")
        await other.tell(to="cluster", content={"what": "seen"})
        await other.until(lambda: other.said)
        assert other.said == [{"what": "here"}]
        for each in (one, other):
            await each.tell(close="cluster")
        await one.tell(open="nothing")
        await one.until(lambda: any("error" in head for head in one.heads))
        assert not page.views.feed._views, "what nobody looks at is not read"

    play(visit)


def test_a_browser_that_reads_nothing_holds_up_nobody(cluster, page, play):
    async def visit(browser):
        one = await browser(page).connect()
        host, port = one.root.removeprefix("http://").strip("/").split(":")
        stuck = socket.create_connection((host, int(port)))
        head = f"GET /live HTTP/1.1\r\nHost: {host}\r\nCookie: {one.cookie}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        stuck.sendall(f"{head}Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n".encode())
        await one.open("cluster")
        while len(page.connections) < 2:
            await asyncio.sleep(0)
        [silent] = [each for each in page.connections if not each._views]
        # It is sent more than the system keeps for it, and takes nothing.
        for _ in range(200):
            silent.show("cluster", "snapshot", bytes(1 << 20))
        before = one.snapshot("cluster")["now"]
        await one.until(lambda: one.snapshot("cluster")["now"] > before + 0.3)
        assert silent._outbox._bytes < 3 << 20, "only the newest waits"
        stuck.close()

    play(visit)


def test_the_last_state_arrives_before_the_page_ends_with_its_cluster(play):
    cluster = af.Cluster(masters=1, workers=1)
    page = cluster.serve(0)

    async def visit(browser):
        one = await browser(page).connect()
        await one.open("cluster")
        closing = asyncio.create_task(asyncio.to_thread(cluster.close))
        await one.until(lambda: any("ended" in head for head in one.heads))
        assert one.heads[-1]["ended"] == "The cluster was closed."
        assert one.snapshot("cluster")["closed"]
        await closing

    play(visit)
    assert "closed" in repr(page)


def test_a_cell_that_runs_again_has_the_same_page(cluster, page):
    assert cluster.serve(0) is page
    assert page.url in page._repr_html_()
    other = cluster.serve(0, control=True)
    assert "closed" in repr(page)
    assert "read only" not in repr(other)
    other.close()


def test_a_token_that_stays_is_shown_nowhere(cluster):
    page = cluster.serve(0, token="correct horse battery")
    assert page.url.endswith("/?token=correct%20horse%20battery")
    assert not [said for said in (repr(page), page._repr_html_()) if "horse" in said]
    page.close()


def test_nodes_of_ones_own_are_shown_by_what_they_say(play):
    with af.Cluster(nodes={"a": Talker, "b": Talker}) as cluster:
        page = cluster.serve(0)

        async def visit(browser):
            one = await browser(page).connect()
            assert one.heads[0]["hello"]["first"] == ["messages"]
            await one.open("messages")
            assert one.snapshot("messages")["rows"]

        play(visit)


def test_what_cannot_be_served_is_refused(cluster):
    with pytest.raises(InvalidConfig, match="at least 16"):
        cluster.serve(0, token="short")
    with pytest.raises(InvalidConfig, match="not a place to listen"):
        cluster.serve("here")
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(InvalidConfig, match="cannot listen"):
        cluster.serve(taken.getsockname()[1])


@pytest.mark.parametrize("options", [{}, {"control": True}, {"values": True}], ids=str)
def test_arguments_and_results_are_sent_only_if_the_owner_asks(play, options, request):
    cluster = af.Cluster(masters=1, workers=1)
    request.addfinalizer(cluster.close)
    run = cluster.map(lambda word: word.upper() * (1 // word.count("p")), ["private", "other"]).wait()
    page, address = cluster.serve(0, **options), f"run/{run.id}"

    async def visit(browser):
        one = await browser(page).connect()
        await one.open(address)
        for task in (0, 1):
            await one.ask(address, "ask", "output", task=task)
            while "is_pending" in (await one.ask(address, "ask", "values", task=task))["values"]:
                pass
        await one.ask(address, "ask", "explain", task=0)
        assert ("PRIVATE" in str(one.said)) == ("'private'" in str(one.said)) == ("values" in options)
        assert ("'other'" in str(one.snapshot(address))) == ("values" in options)

    play(visit)
    page.close()
