"""`agentflow.model_checker.exact_search`, under the name that it had in an earlier release."""

import sys

from agentflow.model_checker import exact_search

sys.modules[__name__] = exact_search
