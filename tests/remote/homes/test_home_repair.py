"""A damaged or missing file of a home is repaired, or the error names a step that keeps the runs."""

import re
import subprocess
import sys

import pytest

import agentflow as af
from agentflow.remote.homes.home import Home
from agentflow.remote.homes.home_repair import certify, repair_settings
from agentflow.remote.homes.home_settings import new_settings
from agentflow.transport.certificate_folder import CertificateFolder, holder_of
from agentflow.transport.certificates import Role
from agentflow.transport.tcp import Credentials

SOON = 90.0
ROLES = {"user": Role.CLIENT, "master-1": Role.MASTER, "worker-1": Role.WORKER}
DAMAGE = {
    "empty": lambda path: path.write_bytes(b""),
    "half": lambda path: path.write_bytes(path.read_bytes()[:100]),
    "zeros": lambda path: path.write_bytes(bytes(500)),
    "noise": lambda path: path.write_bytes(bytes(range(255, 0, -1))),
    "one byte": lambda path: path.write_bytes(
        re.sub(rb"(?s)(?<=\A.{90}).", lambda found: b"A" if found[0] != b"A" else b"B", path.read_bytes())
    ),
    "missing": lambda path: path.unlink(),
}


def usual_settings():
    nothing = dict.fromkeys(("config", "health", "linger_secs", "max_result_bytes", "locks"))
    return new_settings(
        masters=1, workers=1, max_tasks=2, seed=0, executor="threads", lock_ttl_secs=10, **nothing
    )


@pytest.fixture
def home(tmp_path):
    """A home that does not run."""
    home = Home(tmp_path)
    home.found(usual_settings)
    home.disk_of("master-1").touch()
    return home


@pytest.mark.parametrize("damage", sorted(set(DAMAGE) - {"one byte"}))
@pytest.mark.parametrize("name", ["cluster.json", "cluster.copy.json"])
def test_either_file_of_the_settings_is_restored_from_the_other(home, name, damage):
    whole = (home.folder / name).read_bytes()
    DAMAGE[damage](home.folder / name)
    repair_settings(home, usual_settings())
    assert (home.folder / name).read_bytes() == whole


def test_settings_with_which_no_node_could_start_are_replaced_and_kept_aside(home):
    path, before = home.folder / "cluster.json", home.settings()
    edited = path.read_text().replace("offline_after_secs", "offline_after")
    path.write_text(edited)
    repair_settings(home, usual_settings())
    assert home.settings() == before
    assert (home.folder / "cluster.json.damaged").read_text() == edited


def test_settings_of_a_newer_format_are_not_taken_for_damage(home):
    (home.folder / "cluster.json").write_text('{"format": 99}')
    with pytest.raises(af.InvalidConfig, match="has format 99"):
        repair_settings(home, usual_settings())
    assert (home.folder / "cluster.json").read_text() == '{"format": 99}'


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize(
    "names",
    [
        "user/cert",
        "user/key",
        "user/ca",
        "user/cert authority/ca",
        "master-1/key authority/ca-key",
        "authority/ca",
    ],
)
def test_after_damage_to_certificates_all_holders_trust_one_authority_again(home, names, damage):
    for name, role in ROLES.items():
        certify(home, "etl", name, role)
    for name in names.split():
        DAMAGE[damage](home.folder / "certs" / f"{name}.pem")
    for name, role in ROLES.items():
        certify(home, "etl", name, role)
    for name, role in ROLES.items():
        assert Credentials(home.certificate_of(name)).role is role
        assert holder_of(home.certificate_of(name), home.certificate_of("user")).name == name


@pytest.mark.parametrize("name", ["cert.pem", "key.pem", "ca.pem"])
def test_making_a_certificate_again_repairs_the_folder_of_a_node_on_another_machine(tmp_path, name):
    folder = CertificateFolder(tmp_path)
    folder.begin("etl")
    folder.certify("m1", Role.MASTER, 1)
    (tmp_path / "m1" / name).write_bytes(b"")
    with pytest.raises(af.InvalidConfig, match="agentflow certs"):
        Credentials(tmp_path / "m1")
    folder.certify("m1", Role.MASTER, 1)
    assert Credentials(tmp_path / "m1").name == "m1"


@pytest.mark.slow
def test_the_steps_in_the_error_bring_back_the_runs_of_a_home_that_lost_all_its_small_files(tmp_path):
    with af.Cluster(masters=1, workers=1, home=tmp_path) as cluster:
        run_id = cluster.submit(pow, 2, 3).wait(SOON).id
        for path in (
            *tmp_path.glob("*.json"),
            *tmp_path.glob("nodes/*.json"),
            *tmp_path.glob("certs/*/*key.pem"),
        ):
            path.write_bytes(b"")
        assert cluster.leader == "master-1"
    try:
        with pytest.raises(
            af.InvalidConfig, match=r"cluster\.json is damaged .* `agentflow stop .*`, delete the file"
        ):
            af.Cluster(home=tmp_path)
    finally:
        stop = subprocess.run(
            [sys.executable, "-m", "agentflow", "stop", tmp_path], capture_output=True, text=True
        )
    assert stop.stdout.startswith("2 processes ended"), stop.stderr
    (tmp_path / "cluster.json").unlink()
    with af.Cluster(workers=1, home=tmp_path) as cluster:
        try:
            assert list(cluster.masters) == ["master-1"]
            assert cluster.attach(run_id).result(timeout=SOON) == 8
            assert cluster.submit(pow, 2, 4).result(timeout=SOON) == 16
        finally:
            cluster.shutdown()


@pytest.mark.slow
def test_a_home_whose_master_cannot_start_says_why_without_waiting_for_an_election(home):
    home.disk_of("master-1").write_bytes(b"no database" * 1000)
    try:
        with pytest.raises(
            af.TimedOut, match=r"master-1 exited with an error: .*master-1\.db is not a readable database"
        ):
            af.Cluster(home=home.folder)
    finally:
        subprocess.run(
            [sys.executable, "-m", "agentflow", "stop", home.folder], capture_output=True, check=True
        )
