"""The resources and attributes on a worker's command line."""

import pytest

from agentflow.cli.worker_options import read_attributes, read_resources
from agentflow.errors import InvalidConfig


def test_an_attribute_is_converted_only_if_nothing_is_lost():
    values = {"8": 8, "-0.5": -0.5, "true": True, "False": False, '"8"': "8", '"a=b"': "a=b"}
    values |= {text: text for text in ("arm64", "3.10", "007", "nan", "1e5")}
    assert {text: read_attributes([f"a={text}"])["a"] for text in values} == values


@pytest.mark.parametrize("words", ["a", "=1", "a=", "a=1,b=2", "a=1 a=2", "address=here", "objects=3"])
def test_a_malformed_repeated_or_reserved_attribute_is_refused(words):
    with pytest.raises(InvalidConfig, match="attribute"):
        read_attributes(words.split())


@pytest.mark.parametrize("word", ["ram=64GB", "gpu=2"])
def test_a_resource_needs_exactly_one_amount(word):
    with pytest.raises(InvalidConfig, match="resource"):
        read_resources([word], has_gpus=True)
