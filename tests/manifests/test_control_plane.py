"""The manifests on a real API server, whose controllers make pods of them, and the Compose file as Docker Compose reads it."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest
from containers import agentflow, certify
from control_plane import ControlPlane
from pods import objects_in

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SPACE = "--namespace=etl"


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the programs; none is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def plane(nothing_left_behind, programs, tmp_path_factory):
    made = ControlPlane(programs, tmp_path_factory.mktemp("plane"))
    try:
        yield made
    finally:
        made.close()


@pytest.fixture(scope="module")
def folder(plane, tmp_path_factory):
    """A folder of manifests that was applied with the commands that `agentflow deploy` prints."""
    place = tmp_path_factory.mktemp("manifests")
    said = agentflow("deploy", "kubernetes", "--name", "etl", "--out", ".", cwd=place)
    certify(place, said)
    for line in said.splitlines():
        if "kubectl" in line:
            before, _, command = line.rpartition("kubectl ")
            secrets = agentflow(*before.strip(" |").split()[1:], cwd=place) if before else ""
            words = [
                str(place / word) if word in (".", "namespace.yaml") else word for word in command.split()
            ]
            plane.kubectl(*words, said=secrets)
    return place


def pods_of(plane):
    return {each["metadata"]["name"]: each for each in plane.get("pods", SPACE)["items"]}


def test_the_controllers_make_a_pod_for_each_node(plane, folder):
    """The namespace refuses pods that may gain rights, so these may not."""
    wanted = {"master-0", "master-1", "master-2", "worker-0", "worker-1", "worker-2", "worker-3"}
    plane.until(lambda: len(pods_of(plane)) == len(wanted) + 1)
    pods = pods_of(plane)
    assert {name for name in pods if not name.startswith("notebook-")} == wanted
    claims = {each["metadata"]["name"] for each in plane.get("persistentvolumeclaims", SPACE)["items"]}
    assert claims == {"data-master-0", "data-master-1", "data-master-2", "notebooks", "values"}
    secrets = {each["metadata"]["name"]: each["data"] for each in plane.get("secrets", SPACE)["items"]}
    for name in wanted:
        (container,) = pods[name]["spec"]["containers"]
        parts = [mount.get("subPath", mount.get("subPathExpr")) for mount in container["volumeMounts"]]
        files = {part.replace("$(POD_NAME)", name) for part in parts if part}
        assert len(files) == 3
        assert files <= secrets[f"{name.partition('-')[0]}s"].keys()


def test_the_server_keeps_what_other_tests_run(plane, folder):
    """They read the files without kustomize."""
    ours = objects_in(folder)
    for kind, name in (("StatefulSet", "master"), ("StatefulSet", "worker"), ("Deployment", "notebook")):
        (own,) = ours[kind, name]["spec"]["template"]["spec"]["containers"]
        (theirs,) = plane.get(kind, name, SPACE)["spec"]["template"]["spec"]["containers"]
        for key in ("args", "command", "env", "ports", "volumeMounts"):
            there = theirs.get(key)
            assert json.dumps(own.get(key)) == json.dumps(there) or _within(own.get(key), there), key


def _within(own, theirs):
    """Whether the server added nothing but defaults."""
    if isinstance(own, dict):
        return all(_within(value, theirs.get(key)) for key, value in own.items())
    if isinstance(own, list):
        return len(own) == len(theirs) and all(map(_within, own, theirs))
    return own == theirs


def test_one_master_at_a_time_may_be_evicted(plane, folder):
    for name in pods_of(plane):
        if name.startswith("master"):
            ready = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
            plane.kubectl("patch", "pod", name, SPACE, "--subresource=status", f"--patch={json.dumps(ready)}")

    def allowed():
        return plane.get("poddisruptionbudget", "masters", SPACE)["status"]["disruptionsAllowed"]

    plane.until(lambda: allowed() == 1)
    unready = {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
    plane.kubectl("patch", "pod", "master-1", SPACE, "--subresource=status", f"--patch={json.dumps(unready)}")
    plane.until(lambda: allowed() == 0)


def test_applying_the_secrets_again_removes_the_keys_of_nodes_that_are_gone(plane, tmp_path):
    def apply():
        said = agentflow("certs", "certs", "--secrets", cwd=tmp_path)
        plane.kubectl("apply", "--namespace=keys", "--server-side", "-f", "-", said=said)
        secrets = plane.get("secrets", "--namespace=keys")["items"]
        return {key.partition(".")[0] for each in secrets for key in each.get("data", ())}

    plane.kubectl("create", "namespace", "keys")
    agentflow("certs", "certs", "--nodes", "m1,w1,w2", "--clients", "me", cwd=tmp_path)
    assert apply() == {"ca", "m1", "w1", "w2", "me"}
    for name in ("w2", "me"):
        shutil.rmtree(tmp_path / "certs" / name)
    assert apply() == {"ca", "m1", "w1"}


def test_docker_compose_reads_its_file(programs, tmp_path):
    certify(
        tmp_path, agentflow("deploy", "compose", "--objects", "s3://b/$x ${y}: #", "--out", ".", cwd=tmp_path)
    )
    done = subprocess.run(
        [programs / "docker-compose", "config", "--format=json"], cwd=tmp_path, capture_output=True, text=True
    )
    assert (done.returncode, done.stderr) == (0, "")
    read = json.loads(done.stdout)["services"]
    assert len(read) == 8
    assert "--objects=s3://b/$x ${y}: #" in [each.replace("$$", "$") for each in read["worker-0"]["command"]]


def test_docker_compose_gives_the_secrets_to_the_workers_and_the_notebook(programs, tmp_path):
    agentflow("deploy", "compose", "--workers", "1", "--out", ".", cwd=tmp_path)
    url = "postgresql+psycopg://etl:a%24b@db/locks?sslmode=require"
    (tmp_path / "secrets/environment").write_text(f"AGENTFLOW_LOCKS={url}\n")
    read = json.loads(
        subprocess.check_output([programs / "docker-compose", "config", "--format=json"], cwd=tmp_path)
    )
    given = {name: each["environment"] for name, each in read["services"].items() if each.get("environment")}
    assert given == {name: {"AGENTFLOW_LOCKS": url} for name in ("worker-0", "notebook")}
