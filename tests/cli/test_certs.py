"""`agentflow certs`: options that do not go together."""

import pytest

from agentflow.cli.certs import run_certs
from agentflow.errors import InvalidConfig

NOBODY = {"nodes": "", "masters": "", "workers": "", "clients": "", "name": "etl", "days": 1.0}


def test_a_node_that_is_named_while_the_authority_is_replaced_is_not_left_out_in_silence(tmp_path):
    assert run_certs(tmp_path, **NOBODY | {"nodes": "m1", "replace_authority": False}) == 0
    with pytest.raises(InvalidConfig, match="create those of w9, bob before or after it"):
        run_certs(tmp_path, **NOBODY | {"nodes": "w9", "clients": "bob", "replace_authority": True})
    assert run_certs(tmp_path, **NOBODY, replace_authority=True) == 0
