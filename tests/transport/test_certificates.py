from __future__ import annotations

import stat
import time

import pytest

from agentflow.errors import InvalidConfig
from agentflow.transport.certificates import Identity, Role, issue, make_authority, read_identity


def test_a_node_gets_a_certificate_that_says_who_it_is(tmp_path):
    make_authority(tmp_path / "ca", "etl-1.x")
    issue(tmp_path / "ca", tmp_path / "m1", "m1", "master", days=2)
    identity, expires = read_identity(tmp_path / "m1" / "cert.pem")
    assert identity == Identity("etl-1.x", Role.MASTER, "m1")
    assert expires == pytest.approx(time.time() + 2 * 86400, abs=60)
    assert (tmp_path / "m1" / "ca.pem").read_bytes() == (tmp_path / "ca" / "ca.pem").read_bytes()


def test_only_the_owner_can_read_a_key(tmp_path):
    make_authority(tmp_path / "ca", "etl")
    issue(tmp_path / "ca", tmp_path / "m1", "m1", "master")
    for key in (tmp_path / "ca" / "ca-key.pem", tmp_path / "m1" / "key.pem"):
        assert stat.S_IMODE(key.stat().st_mode) == 0o600
    for folder in (tmp_path / "ca", tmp_path / "m1"):
        assert stat.S_IMODE(folder.stat().st_mode) == 0o700


def test_an_authority_is_never_replaced_unasked(tmp_path):
    make_authority(tmp_path, "etl")
    before = (tmp_path / "ca-key.pem").read_bytes()
    with pytest.raises(InvalidConfig, match="already has an authority"):
        make_authority(tmp_path, "etl")
    assert (tmp_path / "ca-key.pem").read_bytes() == before


@pytest.mark.parametrize("name", ["", "a/b", "a.b", "é", "a" * 64, "-a", 5, "m1\n"])
def test_a_name_that_could_be_taken_for_another_is_refused(tmp_path, name):
    make_authority(tmp_path / "ca", "etl")
    with pytest.raises(InvalidConfig, match="name="):
        issue(tmp_path / "ca", tmp_path / "x", name, "master")
    assert not (tmp_path / "x").exists()


def test_what_cannot_work_is_named(tmp_path):
    with pytest.raises(InvalidConfig, match="cluster="):
        make_authority(tmp_path, "a/b")
    with pytest.raises(InvalidConfig, match="has no authority"):
        issue(tmp_path, tmp_path / "x", "m1", "master")
    with pytest.raises(InvalidConfig, match="no role 'boss'"):
        issue(tmp_path, tmp_path / "x", "m1", "boss")
    with pytest.raises(InvalidConfig, match="days="):
        issue(tmp_path, tmp_path / "x", "m1", "master", days=0)
    (tmp_path / "cert.pem").write_text("nothing")
    with pytest.raises(InvalidConfig, match="is not a node's certificate"):
        read_identity(tmp_path / "cert.pem")
