from .causes import Cause as Cause
from .causes import Reason as Reason
from .causes import Wait as Wait
from .present import Account as Account
from .stretches import Stretch as Stretch
