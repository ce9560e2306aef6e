"""Actors: their types, their homes, and their calls, which run one at a time."""

from orbit_lite import _lazy
from orbit_lite._actors.actor_config import ActorConfig
from orbit_lite._actors.ports import ActorCaller
from orbit_lite._actors.reference import ActorAccess, ActorContext, ActorRef
from orbit_lite._actors.registry import ActorOptions, ActorRegistry, ActorType, actor, actor_type_of
from orbit_lite._actors.stalls.blocking import blocking
from orbit_lite._actors.system import ActorsDrained, ActorSystem, ActorView
from orbit_lite._values.arguments import parse_arguments, parse_result, render_arguments
from orbit_lite._values.methods import read_only

__all__ = [
    "ActorAccess",
    "ActorCaller",
    "ActorConfig",
    "ActorContext",
    "ActorOptions",
    "ActorRef",
    "ActorRegistry",
    "ActorSystem",
    "ActorType",
    "ActorView",
    "ActorsDrained",
    "actor",
    "actor_type_of",
    "blocking",
    "parse_arguments",
    "parse_result",
    "read_only",
    "render_arguments",
]


_lazy.offer(__name__)
