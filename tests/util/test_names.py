"""Long names are shortened to the parts in which they differ."""

from hypothesis import given
from hypothesis import strategies as st

from agentflow._util.text import distinguished


def within(limit):
    return lambda text: len(text) <= limit


@given(st.lists(st.text("ab/=1 _", max_size=80), max_size=8), st.integers(1, 40))
def test_every_name_fits_and_a_short_one_is_unchanged(names, limit):
    for name, shown in zip(names, distinguished(names, within(limit)), strict=True):
        assert len(shown) <= limit
        assert shown == name or len(name) > limit


@given(st.sets(st.tuples(st.integers(2020, 2025), st.integers(1, 12), st.sampled_from(["eu", "us"]))))
def test_names_that_differ_in_a_few_words_stay_different(keys):
    names = [f"load_s3://company-datalake/year={y}/sales/month={m:02}/part-{r}.parquet" for y, m, r in keys]
    assert len(set(distinguished(names, within(24)))) == len(names)


def test_one_long_word_keeps_both_ends():
    assert distinguished(["x" * 50 + "1", "x" * 50 + "2"], within(7)) == ["xxx…xx1", "xxx…xx2"]
