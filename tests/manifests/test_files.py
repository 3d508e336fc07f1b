"""What stands in the files: its parts fit together, and users' text stays text."""

from __future__ import annotations

import base64
import json
import re
import shutil

import pytest
import yaml
from containers import agentflow, certify
from hypothesis import given
from hypothesis import strategies as st
from pods import objects_in

from agentflow.errors import InvalidConfig
from agentflow.manifests.compose import compose_files
from agentflow.manifests.folder import write_files
from agentflow.manifests.kubernetes import kubernetes_files, secrets_of
from agentflow.manifests.plan import Plan
from agentflow.manifests.templates import scalar

BUCKET = "s3://a:b@bucket/va lues?x=$HOME&y=$(POD_NAME)#'\"{}[]: !"


@pytest.fixture
def objects(tmp_path):
    write_files(tmp_path, kubernetes_files(Plan()), copies={}, overwrite=False)
    return objects_in(tmp_path)


def test_selectors_find_the_pods_and_ports_are_open(objects):
    templates = {
        name: each["spec"]["template"]
        for (kind, name), each in objects.items()
        if kind in ("StatefulSet", "Deployment")
    }
    ports = {
        name: {port["containerPort"] for port in each["spec"]["containers"][0]["ports"]}
        for name, each in templates.items()
    }

    def chosen(labels):
        return {
            name for name, each in templates.items() if labels.items() <= each["metadata"]["labels"].items()
        }

    for name in templates:
        (own,) = (each for (_, other), each in objects.items() if other == name)
        assert chosen(own["spec"]["selector"]["matchLabels"]) == {name}
    for service, name in (("masters", "master"), ("workers", "worker")):
        spec = objects["Service", service]["spec"]
        assert chosen(spec["selector"]) == {name}
        assert {port["port"] for port in spec["ports"]} <= ports[name]
        assert objects["StatefulSet", name]["spec"]["serviceName"] == service
    assert chosen(objects["PodDisruptionBudget", "masters"]["spec"]["selector"]["matchLabels"]) == {"master"}
    policy = objects["NetworkPolicy", "nodes"]["spec"]
    assert chosen(policy["podSelector"]["matchLabels"]) == {"master", "worker", "notebook"}
    allowed = {port["port"] for rule in policy["ingress"] for port in rule["ports"]}
    assert allowed == ports["master"] | ports["worker"]


def test_only_whether_the_process_answers_restarts_a_pod(objects):
    for name in ("master", "worker"):
        (container,) = objects["StatefulSet", name]["spec"]["template"]["spec"]["containers"]
        asked = {kind: container[kind]["httpGet"]["path"] for kind in container if kind.endswith("Probe")}
        assert asked == {"startupProbe": "/live", "livenessProbe": "/live", "readinessProbe": "/ready"}


def test_masters_find_each_other_before_any_is_ready(objects):
    """Else the first would wait for the second, and the second for the first."""
    assert objects["Service", "masters"]["spec"]["publishNotReadyAddresses"] is True
    assert objects["StatefulSet", "master"]["spec"]["podManagementPolicy"] == "Parallel"


def test_secrets_have_the_keys_of_nodes_and_never_that_of_the_authority(tmp_path):
    agentflow("certs", "certs", "--nodes", "m1,w1", "--clients", "me", cwd=tmp_path)
    said = agentflow("certs", "certs", "--secrets", cwd=tmp_path)
    found = {each["metadata"]["name"]: set(each["data"]) for each in json.loads(said)["items"]}
    assert found == {
        f"{role}s": {"ca.pem", f"{name}.cert.pem", f"{name}.key.pem"}
        for role, name in (("master", "m1"), ("worker", "w1"), ("client", "me"))
    }
    authority = (tmp_path / "certs" / "authority" / "ca-key.pem").read_text().splitlines()[1]
    texts = [
        base64.b64decode(text).decode()
        for each in json.loads(said)["items"]
        for text in each["data"].values()
    ]
    assert (tmp_path / "certs" / "w1" / "key.pem").read_text() in texts
    assert authority not in "".join([said, *texts])
    shutil.rmtree(tmp_path / "certs" / "me")
    emptied = {each["metadata"]["name"]: each for each in json.loads(secrets_of(tmp_path / "certs"))["items"]}
    assert emptied["clients"]["data"] == {}, "applying it removes the key of the last client"


def test_pods_that_run_code_of_users_have_a_first_process_that_reaps(objects):
    for pod in (("StatefulSet", "worker"), ("Deployment", "notebook")):
        assert objects[pod]["spec"]["template"]["spec"]["shareProcessNamespace"] is True


def test_text_of_users_stays_text():
    plan = Plan(masters=1, workers=1, objects=BUCKET)
    composed = yaml.safe_load(compose_files(plan, user="1000:1000")["compose.yaml"])
    command = composed["services"]["worker-0"]["command"]
    assert f"--objects={BUCKET}" in [each.replace("$$", "$") for each in command]
    assert not re.search(r"(?<!\$)(\$\$)*\$(?!\$)", " ".join(command)), "Compose would look for a variable"
    (worker,) = (
        each
        for each in yaml.safe_load_all(kubernetes_files(plan)["workers.yaml"])
        if each["kind"] == "StatefulSet"
    )
    assert (
        f"--objects={BUCKET}".replace("$", "$$")
        in worker["spec"]["template"]["spec"]["containers"][0]["args"]
    )


@given(
    st.text().filter(str.isprintable) | st.from_regex(r"[-+.:0-9eExXaA~#&*!|>%@`{}\[\], ]+", fullmatch=True)
)
def test_yaml_reads_back_any_printable_text(text):
    for line in (f"key: {scalar(text)}", f"key:\n  - {scalar(text)}"):
        (read,) = yaml.safe_load(line).values()
        assert read in (text, [text])


def test_compose_mounts_what_is_there_and_opens_ports_to_this_machine_only(tmp_path):
    certify(tmp_path, agentflow("deploy", "compose", "--workers", "2", "--out", ".", cwd=tmp_path))
    composed = yaml.safe_load((tmp_path / "compose.yaml").read_text())
    names = {"master-0", "master-1", "master-2", "worker-0", "worker-1", "notebook"}
    assert set(composed["services"]) == names
    published = [port for each in composed["services"].values() for port in each.get("ports", ())]
    assert len({port.rpartition(":")[0] for port in published}) == 4
    assert all(port.startswith("127.0.0.1:") for port in published)
    for each in composed["services"].values():
        for volume in each["volumes"]:
            source = volume.split(":")[0]
            assert source in composed["volumes"] or (tmp_path / source).is_dir(), volume


def test_the_same_plan_gives_the_same_files_and_what_people_changed_stays(tmp_path, capsys):
    def write(*words, status=0):
        agentflow("deploy", "kubernetes", "--out", ".", *words, cwd=tmp_path, status=status)
        return {path.name: path.read_text() for path in tmp_path.rglob("*") if path.is_file()}

    first = write()
    (tmp_path / "packages" / "requirements.txt").write_text("scipy\n")
    assert write() == {**first, "requirements.txt": "scipy\n"}
    assert write("--workers", "5", status=2) == {**first, "requirements.txt": "scipy\n"}
    assert "has other files of these names: workers.yaml" in capsys.readouterr().err
    changed = write("--workers", "5", "--overwrite")
    assert {name for name in first if changed[name] != first[name]} == {"workers.yaml", "requirements.txt"}
    assert changed["requirements.txt"] == "scipy\n"


@pytest.mark.parametrize(("target", "file"), [("compose", "compose.yaml"), ("kubernetes", "masters.yaml")])
def test_masters_that_are_added_later_do_not_count_as_founders(tmp_path, target, file):
    """They would vote before they have the log, and could elect one of their own."""
    for masters in ("3", "5", "4"):
        agentflow("deploy", target, "--masters", masters, "--out", ".", "--overwrite", cwd=tmp_path)
        lines = set(re.findall("--founders=.*", (tmp_path / file).read_text()))
        assert lines == {"--founders=master-0,master-1,master-2"}


def test_without_a_wheel_the_image_asks_for_one_and_takes_none_from_an_index(tmp_path):
    printed = agentflow("deploy", "compose", "--out", ".", cwd=tmp_path)
    wheel = re.fullmatch(
        r"\./(\S+\.whl)\[files,postgres,mysql\]\n", (tmp_path / "packages/agentflow.txt").read_text()
    )[1]
    assert f"first put {wheel} into" in printed
    (tmp_path / "packages" / wheel).touch()
    assert wheel not in agentflow("deploy", "compose", "--out", ".", cwd=tmp_path)


def test_a_wheel_that_is_missing_is_noticed_before_anything_is_written(tmp_path, capsys):
    wheel = "agentflow_cluster-1.0-py3-none-any.whl"
    agentflow("deploy", "compose", "--wheel", wheel, cwd=tmp_path, status=2)
    assert f"there is no file {wheel}" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        ({"masters": 0}, "masters=0: it must be at least 1"),
        ({"workers": -1}, "workers=-1: it must be at least 0"),
        ({"founders": ("m1",)}, "founders: m1 is not among the masters master-0, master-1, master-2"),
        ({"name": "My cluster"}, "cannot name a cluster in containers"),
        ({"name": "a: b # c"}, "cannot name a cluster in containers"),
        ({"image": "agent flow"}, "is not an image"),
        ({"objects": "/values"}, "is not a URL that all containers can reach"),
        ({"objects": "s3://a\nb"}, "is not a URL that all containers can reach"),
    ],
)
def test_what_could_not_run_is_refused(wrong, message):
    with pytest.raises(InvalidConfig, match=re.escape(message)):
        Plan(**wrong)


def test_a_file_in_the_place_of_the_folder_is_named(tmp_path):
    (tmp_path / "etl").write_text("")
    with pytest.raises(InvalidConfig, match="etl is not a folder; name another one with --out"):
        write_files(tmp_path / "etl", {"a": ""}, copies={}, overwrite=True)
