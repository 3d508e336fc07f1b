"""A folder of values is created for a new history only: an empty one in place of one that is away would lose them."""

import os
import stat

import pytest

from agentflow.core.control.identity import ClusterIdentity
from agentflow.core.nodes.standing import Standing
from agentflow.errors import InvalidConfig
from agentflow.objects import url_files
from agentflow.objects.base import StoreUnavailable
from agentflow.remote.values import checked_url, open_place

IDENTITY = ClusterIdentity("5f0c", folder="5f0c")


@pytest.mark.parametrize("has_mount_point", [False, True])
def test_a_folder_that_is_away_is_not_made_again(tmp_path, monkeypatch, has_mount_point):
    monkeypatch.setattr(url_files, "OUTAGE_SECS_MAX", 0.0)
    if has_mount_point:
        (tmp_path / "values").mkdir()
    before = list(tmp_path.rglob("*"))
    url = checked_url(f"file://{tmp_path}/values")
    standing = Standing(IDENTITY, has_runs=True, objects=(url,))
    with pytest.raises(InvalidConfig, match="5f0c, is missing"):
        open_place(url, standing, waits_for_folder=False)
    with pytest.raises(StoreUnavailable):
        open_place(url, standing)
    with pytest.raises(InvalidConfig, match="does not hold the values"):
        open_place(checked_url(f"{tmp_path}/valeus"), standing)
    assert list(tmp_path.rglob("*")) == before


def test_a_new_history_gets_a_private_folder(tmp_path):
    open_place(checked_url(f"{tmp_path}/a/values"), Standing(IDENTITY)).put(("payload", "run-1"), 1)
    assert stat.S_IMODE((tmp_path / "a/values/5f0c").stat().st_mode) == 0o700


def test_a_folder_that_cannot_be_made_is_refused_at_once(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(InvalidConfig, match="cannot be written to"):
        checked_url(f"{tmp_path}/file/values")


def test_a_place_that_a_group_shares_stays_readable_for_it(tmp_path):
    folder, usual = tmp_path / "values", os.umask(0o027)
    try:
        folder.mkdir()
        open_place(folder.as_uri(), Standing(IDENTITY)).put(("payload", "run-1"), 1)
    finally:
        os.umask(usual)
    assert [stat.S_IMODE(path.stat().st_mode) for path in sorted(folder.rglob("*"))] == [0o750, 0o640, 0o640]
