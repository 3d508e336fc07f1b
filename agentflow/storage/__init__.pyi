from .base import Disk as Disk
from .base import check_stored as check_stored
from .faulty import DiskFault as DiskFault
from .faulty import DiskFaults as DiskFaults
from .faulty import FaultyDisk as FaultyDisk
from .memory import MemoryDisk as MemoryDisk
from .sqlite import SqliteDisk as SqliteDisk
