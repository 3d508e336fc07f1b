"""`agentflow.model_checker.frozen`, under the name that it had in an earlier release."""

import sys

from agentflow.model_checker import frozen

sys.modules[__name__] = frozen
