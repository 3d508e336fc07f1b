"""The places where agents live, for tests of what holds in all of them."""

import threading

import pytest
from polling import until

import agentflow as af
from agentflow.remote.homes import home_site
from agentflow.remote.relayed_bus import RelayedBus


class Home:
    """Where agents live: the kernel's bus, a cluster or a simulation."""

    def __init__(self, place):
        self.place = place
        self.made = []

    @property
    def virtual(self):
        return isinstance(self.place, af.Simulation)

    @property
    def is_one_process(self):
        return not isinstance(self.place, Clients)

    def agent(self, name, **settings):
        if self.place is None:
            agent = af.AgentCommunication(name, **settings)
        else:
            agent = self.place.agent(name, **settings)
        self.made.append(agent)
        return agent

    def agents(self, *names):
        return tuple(self.agent(name) for name in names)

    def until(self, claim):
        """Wait until something is true, without asking how long that takes."""
        if self.virtual:
            return self.place.run_until(lambda sim: claim(), limit=600)
        return until(claim)

    def let_pass(self, seconds):
        """Let time pass: virtual time at once."""
        if self.virtual:
            self.place.run_for(seconds)
        else:
            threading.Event().wait(seconds)

    @property
    def label(self):
        if self.place is None:
            return "the kernel's bus"
        return "the simulation" if self.virtual else self.place.called

    def close(self):
        for agent in self.made:
            agent.close()


@pytest.fixture(scope="module")
def cluster():
    """One live cluster a module; agents come and go on it."""
    with af.Cluster(masters=1, workers=1) as cluster:
        yield cluster


class Clients:
    """Two clients of one cluster at a home: every second agent is with the other one, so messages go over TCP.

    For the cluster they are two processes. The tests reach the agents of both.
    """

    def __init__(self, *clusters, opener=af.Cluster):
        self.clusters = clusters
        self.opener = opener
        self.names = []

    def agent(self, name, **settings):
        if name not in self.names:
            self.names.append(name)
        return self.clusters[self.names.index(name) % len(self.clusters)].agent(name, **settings)

    @property
    def called(self):
        return self.clusters[0].called


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    """Two clients of one cluster of processes a module."""
    home = tmp_path_factory.mktemp("cluster") / "home"
    first = af.Cluster(masters=1, workers=0, home=home)
    try:
        with af.Cluster(home=home) as second:
            for client in (first, second):
                client.agent("first").close()  # with the first agent, it begins to listen
            yield Clients(first, second)
    finally:
        first.shutdown()


def open_relayed(**arguments):
    """Open a client that reaches the others as if they were on other machines: through the masters."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            home_site,
            "direct_bus",
            lambda backend, home: RelayedBus(backend.driver, backend, backend.process),
        )
        return af.Cluster(**arguments)


@pytest.fixture(scope="module")
def remotes(tmp_path_factory):
    """Two such clients a module."""
    home = tmp_path_factory.mktemp("cluster") / "home"
    first = open_relayed(masters=3, workers=0, home=home)
    try:
        with open_relayed(home=home) as second:
            yield Clients(first, second, opener=open_relayed)
    finally:
        first.shutdown()


@pytest.fixture
def sim():
    """A place in virtual time with agents only."""
    return af.Simulation(masters=0, seed=7)


@pytest.fixture
def kernel():
    """The kernel's own bus."""
    home = Home(None)
    yield home
    home.close()


@pytest.fixture(params=["kernel", "cluster", "clients", "remotes", "simulation"])
def home(request, cluster, clients, remotes):
    """Each of the places in turn."""
    place = None
    if request.param == "simulation":
        place = af.Simulation(masters=0, seed=7)
    elif request.param == "cluster":
        place = cluster
    elif request.param == "clients":
        place = Clients(*clients.clusters)
    elif request.param == "remotes":
        place = Clients(*remotes.clusters)
    home = Home(place)
    yield home
    home.close()


@pytest.fixture
def heard():
    """Make a handler that keeps what it hears."""

    def make(agent, *topics):
        seen = []

        @agent.on(*topics)
        async def keep(message):
            seen.append(message)

        return seen

    return make
