from .dead_letters import DeadLetter as DeadLetter
from .directory import Directory as Directory
from .machine import AgentConfig as AgentConfig
from .machine import AgentMachine as AgentMachine
from .machine import AgentStats as AgentStats
from .messages import AgentMessage as AgentMessage
from .messages import MessageType as MessageType
