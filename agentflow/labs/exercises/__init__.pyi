from .course import check as check
from .course import get as get
from .course import names as names
from .exercise import Exercise as Exercise
from .grading import grade as grade
from .isolation.connection import Limits as Limits
from .report import Report as Report
from .runner import Test as Test
