"""Models of PyTorch: their fingerprints, their copies and their random numbers."""

import itertools
import math
import pickle
import threading
import warnings

import psutil
import pytest
from cached import Notebook, cached_tasks

import agentflow as af
from agentflow.execution.fingerprints.code_hash import CodeHash
from agentflow.execution.fingerprints.value_hash import Budget
from agentflow.objects.lending import keep
from agentflow.objects.shared_memory import can_map
from agentflow.objects.sizes import size_bytes
from agentflow.serialization.pickling import dumps

# Not `importorskip`, which would skip the file before its tests can be deselected as slow.
try:
    import torch
    from torch import nn
except ModuleNotFoundError:
    torch = None

pytestmark = [pytest.mark.slow, pytest.mark.skipif(torch is None, reason="could not import 'torch'")]


def digest(value):
    return CodeHash(Budget(math.inf)).digest_of(value)


def square():
    return torch.arange(4.0).reshape(2, 2)


def with_grad():
    made = square().requires_grad_()
    made.grad = square()
    return made


def layer(activation="relu"):
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return nn.TransformerEncoderLayer(4, 1, 4, activation=activation)


def overlapping(begin):
    base = torch.zeros(4)
    return base[:2], base[begin : begin + 2]


VALUES = [
    square,
    lambda: square() + 1,
    lambda: square().flatten(),
    lambda: square().double(),
    lambda: square().view(torch.int32),
    lambda: square().bfloat16(),
    lambda: square().bfloat16().view(torch.float16),
    lambda: square().bfloat16() + 1,
    lambda: square().T,
    lambda: square().T.contiguous().T,
    lambda: square()[0],
    lambda: square()[1],
    lambda: square()[:, 0],
    lambda: square().requires_grad_(),
    with_grad,
    lambda: nn.Parameter(square()),
    lambda: torch.zeros(2),
    lambda: -torch.zeros(2),
    lambda: torch.zeros(1).expand(2),
    lambda: torch.tensor(0.0),
    lambda: torch.zeros(0),
    lambda: torch.zeros(0, 2),
    lambda: torch.tensor([1j]),
    lambda: torch.tensor([1j]).conj(),
    lambda: torch.zeros(2, device="meta"),
    lambda: square().to_sparse(),
    lambda: square().T.to_sparse(),
    lambda: (square() * 2).to_sparse(),
    lambda: square().to_sparse_csr(),
    lambda: (torch.zeros(2), torch.zeros(2)),
    *(lambda begin=begin: overlapping(begin) for begin in (0, 1, 2)),
    lambda: torch.Generator().manual_seed(1),
    lambda: torch.Generator().manual_seed(2),
    layer,
    lambda: layer().eval(),
    lambda: layer("gelu"),
    lambda: layer(torch.tanh),
    lambda: layer(torch.sigmoid),
]


@pytest.mark.filterwarnings("ignore:Sparse")
def test_tensors_and_models_have_the_same_digest_exactly_if_they_are_alike():
    digests = [digest(make()) for make in VALUES]
    assert [digest(make()) for make in VALUES] == digests
    assert [
        pair
        for pair in itertools.combinations(range(len(VALUES)), 2)
        if len({digests[at] for at in pair}) < 2
    ] == []


def test_a_row_counts_without_the_rest_of_its_tensor_and_hashing_changes_nothing():
    whole = square()
    assert digest(whole[1]) == digest(torch.tensor([2.0, 3.0]))
    assert whole.resize_(100).numel() == 100


# --- copies -----------------------------------------------------------------------------------------------------


def large_model():
    """Return a model of 32 MiB in small layers, with tied weights, a gradient and an attribute."""
    model = nn.Sequential(*(nn.Sequential(nn.Linear(512, 512)) for _ in range(33)))
    model[1][0].weight = model[0][0].weight
    model[2][0].bias.grad, model[2][0].bias.label = torch.ones(512), ["kept"]
    model[3].requires_grad_(False)
    return model


def test_the_size_of_a_model_is_that_of_its_weights():
    assert 32 << 20 <= size_bytes(large_model()) <= 33 << 20


@pytest.mark.parametrize(
    "copy", [lambda model: keep(model, size_bytes(model)).lend(), lambda model: pickle.loads(dumps(model))]
)
def test_a_copy_of_a_model_is_equal_and_independent(copy):
    model = large_model()
    before, made = digest(model), copy(model)
    assert digest(made) == before
    for weights in made.parameters():
        weights.data.zero_()
    assert digest(model) == before


def mapped_bytes(model, x):
    """Return how much of a model lies in files and was not written to, and what it makes of x. Then ruin the model."""
    with torch.no_grad():
        answer = model(torch.full((512,), x)).sum().item()
        weights = model[0][0].weight
        first, clean = weights.sum().item(), 0
        for each in psutil.Process().memory_maps(grouped=False):
            begin, end = (int(part, 16) for part in each.addr.split("-"))
            if begin <= weights.data_ptr() < end and each.path.startswith("/"):
                clean = each.rss - each.anonymous
        weights.zero_()
    return clean, (first, answer)


@pytest.mark.skipif(not (can_map() and psutil.LINUX), reason="it reads the memory maps of Linux")
@pytest.mark.parametrize(("executor", "chunksize"), [("threads", 1), ("threads", 2), ("processes", 1)])
def test_tasks_share_the_memory_of_a_model_and_do_not_see_each_others_changes(executor, chunksize):
    model, items = large_model(), [1.0, 2.0, 3.0, 4.0]
    expected = [mapped_bytes(pickle.loads(pickle.dumps(model)), x)[1] for x in items]
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor=executor) as cluster:
        run = cluster.map(lambda x, model: mapped_bytes(model, x), items, model=model, chunksize=chunksize)
        shared, answers = zip(*run.result(), strict=True)
    assert list(answers) == [pytest.approx(each, abs=1e-4) for each in expected]
    assert min(shared) > 8 << 20
    assert model[0][0].weight.any()


# --- random numbers ---------------------------------------------------------------------------------------------

PRELUDE = """
import functools, torch
from torch import nn, rand
from torch.utils.data import DataLoader
training, ready, weights = nn.Dropout(), nn.Dropout().eval(), {"weight": torch.ones(1, 1), "bias": torch.ones(1)}
def restored(**options):
    net = nn.Linear(1, 1)
    net.load_state_dict(dict(list(weights.items())[: options.get("count")]), strict=False)
    return net(torch.ones(1)).item()
@af.once_per_process
def loaded(): return restored()
"""
RANDOM = {
    "rand": "torch.rand(1)",
    "imported": "rand(1)",
    "dropout": "training(torch.ones(9))",
    "initial": "nn.Linear(1, 1).weight.item()",
    "partly_restored": "restored(count=1)",
    "restored_and_drawn": "restored() + torch.rand(1)",
    "shuffled": "list(DataLoader(range(9), shuffle=True))",
    "in_order_and_drawn": "list(DataLoader(range(9))), torch.rand(2)",
    "seeded_late": "torch.rand(1), torch.manual_seed(1).initial_seed()",
    "forked": "torch.random.fork_rng()(lambda: torch.rand(1))()",
}
FIXED = {
    "seeded": "torch.manual_seed(1) and nn.Linear(1, 1).weight.item() + training(torch.rand(9))",
    "own_generator": "torch.rand(1, generator=torch.Generator().manual_seed(1))",
    "evaluated": "ready(torch.ones(9))",
    "restored": "restored()",
    "loaded": "loaded()",
    "in_order": "list(DataLoader(range(9), batch_size=2))",
}


def test_unseeded_draws_are_not_stored_and_draws_that_cannot_reach_the_result_are(tmp_path):
    book, cases = Notebook(tmp_path), RANDOM | FIXED
    names = book.restart(PRELUDE + "".join(f"def {name}_(): return {code}\n" for name, code in cases.items()))
    with book.cluster() as cluster, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        for name in cases:
            cluster.submit(names[f"{name}_"]).result()
        warned = [str(each.message).partition("_()")[0] for each in caught if "PyTorch" in str(each.message)]
        stored = [name for name in cases if cached_tasks(cluster.submit(names[f"{name}_"]))]
    assert (warned, stored) == (list(RANDOM), list(FIXED))


def test_a_draw_in_the_notebook_does_not_count_for_a_task_that_cannot_reach_torch(tmp_path):
    book = Notebook(tmp_path)
    names = book.restart("@af.cache_key(ignore='meet')\ndef task(): meet.wait(); meet.wait(); return 1")
    names["meet"] = meet = threading.Barrier(2, timeout=60)
    with book.cluster() as cluster:
        run = cluster.submit(names["task"])
        meet.wait()
        torch.rand(1)
        meet.wait()
        run.result()
        assert cached_tasks(cluster.submit(names["task"]))


# --- a real model -----------------------------------------------------------------------------------------------

MINILM = """
from sentence_transformers import SentenceTransformer
from transformers import pipeline
NAME = "sentence-transformers/all-MiniLM-L6-v2"
model = SentenceTransformer(NAME, device="cpu")
@af.once_per_process
def loader(): return SentenceTransformer(NAME, device="cpu")
def by_global(texts): return model.encode(texts)
def by_argument(texts, model): return model.encode(texts)
def by_loader(texts): return loader().encode(texts)
classifier = pipeline("feature-extraction", NAME, device="cpu")
def by_pipeline(texts): return classifier(texts)
def tokens(texts): return model.tokenizer(texts, truncation=True, max_length=4)["input_ids"]
"""


def test_a_sentence_transformer_computes_only_the_new_texts_after_a_restart(tmp_path, monkeypatch):
    pytest.importorskip("sentence_transformers")
    monkeypatch.setattr("tqdm.std.tqdm.monitor_interval", 0)  # its thread would outlive the test
    book, batches = Notebook(tmp_path), [["a cat", "a dog in the rain"], ["one more"]]
    with book.cluster(max_tasks=1) as cluster:
        for count in (1, 2):
            names = book.restart(MINILM)
            for name in ("tokens", "by_pipeline", "by_argument", "by_global", "by_loader"):
                options = {"model": names["model"]} if name == "by_argument" else {}
                run = cluster.map(names[name], batches[:count], **options)
                assert len(cached_tasks(run)) == count - 1, name
            names["loader"].release()
        assert run.result()[0] == pytest.approx(names["model"].encode(batches[0]), abs=1e-5)
