"""Ordinary programs with LangChain and statsmodels are stored at their first run, and are never served stale."""

import openai
import pytest
from cached import Notebook, as_release_0_9, cached_tasks

from agentflow.execution.fingerprints import query_variables, value_hash
from agentflow.execution.fingerprints.calls import code_digest

SOURCE = """
    import numpy as np, pandas as pd, statsmodels.api as sm, statsmodels.formula.api as smf
    from langchain_core.language_models import ParrotFakeChatModel
    from langchain_core.messages import HumanMessage
    from langchain_core.prompts import ChatPromptTemplate
    from langchain_core.tools import tool
    from statsmodels.api import OLS
    K = 1
    label = 1
    class Own(ParrotFakeChatModel):
        _k: int = 0
    own = Own()
    own._k = K
    @tool(description="Repeat.")
    def repeat(text: str): return text * K
    chain = ChatPromptTemplate.from_template("{text}" * K) | ParrotFakeChatModel()
    message, named = HumanMessage("a" * K), HumanMessage("a", id=str(K))
    df = pd.DataFrame({"y": np.arange(12) ** 2, "x": range(12), "cluster": [0, 1, 2] * 4})
    w = df.x ** K
    first, model = sm.OLS(df.y, w), smf.ols("y ~ x", df).fit()
    def scaled(other): return 2 * other.exog
    def f(item): pass
"""


@pytest.fixture
def is_served(tmp_path, monkeypatch):
    monkeypatch.setenv("LANGSMITH_TRACING_V2", "false")
    book = Notebook(tmp_path, in_ipython=False)

    def run(body, task_seed=None, **edits):
        names = book.restart(SOURCE, f=f"def f(item): {body}", **edits)
        names["cluster"] = cluster
        run = cluster.map(names["f"], ["w"], task_seed=task_seed)
        run.result()
        return bool(cached_tasks(run))

    with book.cluster() as cluster:
        yield run


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "body",
    [
        "return chain.invoke(item).content",
        "return own.invoke(item).content",
        "return repeat.invoke(item)",
        "return message.content",
        "return named.model_dump()",
        "return {'label': sm.OLS(df.y, w).fit().params}",
        "'Fit for a label.'; return {'model': smf.ols('y ~ w + C(cluster)', df).fit().params}",
        "return smf.ols(f'y ~ {item}', df).fit(cov_type='cluster', cov_kwds={'groups': df.cluster}).bse",
        "return OLS.from_formula('y ~ w', df).fit().params",
        "return smf.ols('y ~ scaled(first)', df).fit().params",
        "return smf.ols('y ~ first.exog', df).fit().params",
        "name = 'first'; return smf.ols(f'y ~ {name}.exog', df).fit().params",
    ],
)
def test_a_result_depends_only_on_what_its_call_uses(is_served, body):
    assert not is_served(body)
    assert is_served(body, label="label = 2")
    assert not is_served(body, K="K = 2")


def test_the_random_id_of_a_message_counts_for_code_that_reads_it(is_served):
    assert [is_served("return message.id") for _ in range(2)] == [False, False]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("task_seed", [None, 1])
@pytest.mark.parametrize("body", ["return chain.invoke(item).content", "return 'K', sm.add_constant(w)"])
def test_a_result_whose_key_has_the_extras_is_found(is_served, tmp_path, monkeypatch, body, task_seed):
    body = f"{body}\nchain.invoke('a first try')"
    with monkeypatch.context() as patch, as_release_0_9(tmp_path / "cache"):
        patch.setattr(value_hash, "without_derived", lambda *_: None)
        patch.setattr(query_variables, "_is_ordinary_word", lambda *_: False)
        assert not is_served(body, task_seed)
    assert is_served(body, task_seed)


def test_the_resource_that_langchain_keeps_of_a_client_is_unchanged_by_use():
    with openai.OpenAI(api_key="none", base_url="http://127.0.0.1") as client:
        completions = client.chat.completions
        before = code_digest(completions)
        assert completions.with_raw_response
        assert code_digest(completions) == before != b""
