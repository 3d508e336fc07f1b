"""The folder in which a cluster's certificates are made, by what nodes that have them say to each other."""

from __future__ import annotations

import ssl
import time

import pytest

from agentflow.errors import InvalidConfig
from agentflow.transport.certificate_folder import CertificateFolder, began_at, new_cluster
from agentflow.transport.certificates import Role
from agentflow.transport.tcp import Credentials


@pytest.fixture
def folder(tmp_path):
    made = CertificateFolder(tmp_path)
    assert made.begin("etl")
    for name, role in (("m1", Role.MASTER), ("w1", Role.WORKER)):
        made.certify(name, role, 1.0)
    return made


def trust(one, other):
    """Whether two nodes accept each other's certificates: the handshake, without a network."""
    ends = []
    for node, server_side in ((one, True), (other, False)):
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = node.context(server_side=server_side)
        ends.append((context.wrap_bio(incoming, outgoing, server_side=server_side), incoming, outgoing))
    try:
        for _ in range(4):
            for (end, _, outgoing), (_, incoming, _) in (ends, ends[::-1]):
                try:
                    end.do_handshake()
                    end.read(0)
                except ssl.SSLWantReadError:
                    pass
                incoming.write(outgoing.read())
    except ssl.SSLCertVerificationError:
        return False
    return all(end.getpeercert() for end, *_ in ends)


def test_a_cluster_keeps_its_id_from_which_its_time_counts(folder):
    before = folder.nodes()["m1"][0].cluster
    assert began_at(before) == pytest.approx(time.time(), abs=60)
    assert not folder.begin("another")
    folder.certify("m2", Role.MASTER, 1.0)
    assert {identity.cluster for identity, _ in folder.nodes().values()} == {before}


def test_a_certificate_is_renewed_in_its_place_and_used_without_a_restart(folder):
    node = Credentials(folder.folder / "m1")
    before = node.expires
    folder.certify("m1", Role.MASTER, 30.0)
    assert node.expires - before == pytest.approx(29 * 86_400, abs=60)
    assert trust(node, Credentials(folder.folder / "w1"))


def test_all_nodes_trust_each_other_between_any_two_steps_to_another_authority(folder):
    nodes = [Credentials(folder.folder / name) for name in ("m1", "w1")]
    first = (folder.folder / "authority" / "ca.pem").read_bytes()
    for step in (1, 2, 3):
        assert folder.replace_authority(1.0) == step
        assert trust(*nodes)
        assert trust(*nodes[::-1])
    assert (folder.folder / "authority" / "ca.pem").read_bytes() != first
    for name in ("m1", "w1"):
        assert (folder.folder / name / "ca.pem").read_bytes() == (
            folder.folder / "authority" / "ca.pem"
        ).read_bytes()


def test_nodes_of_two_folders_do_not_trust_each_other(folder, tmp_path_factory):
    other = CertificateFolder(tmp_path_factory.mktemp("other"))
    other.begin("etl")
    other.certify("m2", Role.MASTER, 1.0)
    assert not trust(Credentials(folder.folder / "m1"), Credentials(other.folder / "m2"))


def test_what_cannot_work_is_named(folder, tmp_path_factory):
    with pytest.raises(InvalidConfig, match="name of the authority's folder"):
        folder.certify("authority", Role.MASTER, 1.0)
    with pytest.raises(InvalidConfig, match="m1 has a certificate as a master and cannot become a worker"):
        folder.certify("m1", Role.WORKER, 1.0)
    with pytest.raises(InvalidConfig, match="no authority to replace"):
        CertificateFolder(tmp_path_factory.mktemp("empty")).replace_authority(1.0)
    with pytest.raises(InvalidConfig, match="does not say when it began"):
        began_at("a3f0")
    assert began_at(new_cluster("a.b")) <= time.time()


def test_a_file_in_the_place_of_the_folder_is_named(tmp_path):
    (tmp_path / "certs").write_text("")
    with pytest.raises(InvalidConfig, match="certs is not a folder"):
        CertificateFolder(tmp_path / "certs")
