"""Certificates, manifests and sources that were saved again on Windows still work, or the error says why not."""

import io
import json
import zipfile

import pytest
from typer.testing import CliRunner

from agentflow.cli import app
from agentflow.errors import InvalidConfig
from agentflow.git.source_tree import tree_of
from agentflow.manifests.kubernetes import secrets_of
from agentflow.transport.certificates import Role, issue, make_authority
from agentflow.transport.tcp.credentials import Credentials


def save_again(paths, encoding):
    for path in paths:
        path.write_text(path.read_text("utf-8"), encoding, newline="\r\n")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_an_authority_and_the_secrets_of_its_nodes_are_read_in_any_encoding(tmp_path, encoding):
    authority, nodes = tmp_path / "authority", tmp_path / "nodes"
    make_authority(authority, "lab")
    save_again(authority.iterdir(), encoding)
    issue(authority, nodes / "w1", "w1", Role.WORKER)
    assert Credentials(nodes / "w1").name == "w1"
    secrets = json.loads(secrets_of(nodes))
    save_again((nodes / "w1").iterdir(), encoding)
    assert json.loads(secrets_of(nodes)) == secrets


def test_trusted_authorities_with_a_comment_in_a_code_page_survive_a_renewal(tmp_path):
    make_authority(tmp_path / "authority", "lab")
    issue(tmp_path / "authority", tmp_path / "w1", "w1", Role.WORKER)
    trusted = tmp_path / "w1" / "ca.pem"
    commented = "# Universität\n".encode("cp1252") + trusted.read_bytes()
    trusted.write_bytes(commented)
    issue(tmp_path / "authority", tmp_path / "w1", "w1", Role.WORKER)
    assert trusted.read_bytes() == commented
    assert Credentials(tmp_path / "w1").name == "w1"


def test_a_key_in_utf_16_is_refused_by_name(tmp_path):
    make_authority(tmp_path / "authority", "lab")
    issue(tmp_path / "authority", tmp_path / "w1", "w1", Role.WORKER)
    save_again([tmp_path / "w1" / "key.pem"], "utf-16")
    with pytest.raises(InvalidConfig, match=r"key\.pem is in utf-16.*save it as UTF-8"):
        Credentials(tmp_path / "w1")


def test_a_manifest_in_utf_16_is_unchanged_and_keeps_its_founders(tmp_path):
    manifest = tmp_path / "compose.yaml"
    command = ["deploy", "compose", "--out", str(tmp_path)]
    assert CliRunner().invoke(app, [*command, "--founders", "master-1"]).exit_code == 0
    written = manifest.read_bytes()
    save_again([manifest], "utf-16")
    assert CliRunner().invoke(app, command).exit_code == 0
    assert manifest.read_bytes() == written


def test_a_source_in_utf_16_is_refused_by_name():
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr("etl.py", "flow = 1".encode("utf-16"))
    with pytest.raises(InvalidConfig, match=r"etl\.py is in utf-16"):
        tree_of("16" * 20, "", packed.getvalue()).module("etl.py")
