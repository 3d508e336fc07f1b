"""Dask's own tests of its collections, run from the installed package on a cluster."""

import pytest
from outside_suites import passed_cases

pytestmark = pytest.mark.timeout(1200)

MODULES = [
    "dask.tests.test_delayed",
    "dask.bag.tests.test_bag",
    "dask.array.tests.test_array_core",
    "dask.dataframe.dask_expr.tests.test_groupby",
    "dask.dataframe.dask_expr.tests.test_merge",
]


@pytest.mark.slow
@pytest.mark.parametrize("every", [13, pytest.param(1, marks=pytest.mark.long)])
def test_a_cluster_passes_the_tests_of_dasks_collections(every, tmp_path):
    assert passed_cases(tmp_path, "dask_cases", *MODULES, "--every", str(every)) >= 900 // every
