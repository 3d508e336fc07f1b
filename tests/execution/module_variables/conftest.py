import sys

import pytest
from own_modules import Project

import agentflow as af


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    sys.path.insert(0, str(folder))
    yield folder
    sys.path.remove(str(folder))


@pytest.fixture
def project(folder):
    yield (project := Project(folder))
    project.forget()


@pytest.fixture(scope="module")
def cluster(folder):
    with af.Cluster(masters=1, executor="processes", max_workers=1) as cluster:
        cluster.submit(int).wait()
        yield cluster
