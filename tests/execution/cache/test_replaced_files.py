"""A file that is replaced while xarray has it open leaves no stale result in the cache."""

import os
import warnings

import pytest
import xarray as xr
from cached import Notebook, close_files_of_xarray


def replace_file(x):
    xr.Dataset({"x": ("row", [x])}).to_netcdf("new.nc", engine="netcdf4")
    os.replace("new.nc", "sales.nc")


def read(source):
    return (xr.open_dataset(source) if isinstance(source, str) else source).x.item()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("make_source", [str, xr.open_dataset])
@pytest.mark.filterwarnings("ignore:numpy.* size changed")  # as NumPy itself does, for netCDF4
def test_what_xarray_reads_from_a_replaced_file_is_not_stored(tmp_path, monkeypatch, make_source):
    monkeypatch.chdir(tmp_path)
    replace_file(1)
    with Notebook(tmp_path).cluster() as cluster:
        with xr.open_dataset("sales.nc"), warnings.catch_warnings(record=True, action="always") as caught:
            replace_file(2)
            in_a_loop = read("sales.nc")  # 1 from xarray 2026.12 on
            assert cluster.submit(read, make_source("sales.nc")).result() == in_a_loop
        close_files_of_xarray()
        assert cluster.submit(read, make_source("sales.nc")).result() == 2
    assert any("before it was replaced" in str(each.message) for each in caught) == (in_a_loop == 1)
