from .base import Key as Key
from .base import ObjectStore as ObjectStore
from .base import StoreStats as StoreStats
from .files import DividedStore as DividedStore
from .files import FileStore as FileStore
from .memory import MemoryStore as MemoryStore
from .shared_files import SharedFiles as SharedFiles
from .sizes import size_bytes as size_bytes
