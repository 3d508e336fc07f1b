"""The backend cases of joblib's own tests, run from the installed package."""

import pytest
from outside_suites import passed_cases


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        pytest.param([], id="threads"),
        pytest.param(["--executor", "processes"], id="processes"),
    ],
)
def test_a_cluster_passes_the_backend_cases_of_joblib(options, tmp_path):
    assert passed_cases(tmp_path, "joblib_cases", "joblib.test.test_parallel", *options) >= 60
