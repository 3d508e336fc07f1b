from . import networkx_graphviz as networkx_graphviz
from . import read_tasks as read_tasks
from . import wfformat as wfformat
from . import workflow_dict as workflow_dict
