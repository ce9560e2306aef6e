"""Actors: their types, their homes, and their calls, which run one at a time."""

from orbit_lite import _compat
from orbit_lite.actors._blocking import blocking
from orbit_lite.actors._system import ActorSystem
from orbit_lite.actors.actor_config import ActorConfig
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.reference import ActorAccess, ActorContext, ActorRef
from orbit_lite.actors.registry import ActorOptions, ActorRegistry, ActorType, actor, actor_type_of
from orbit_lite.actors.views import ActorsDrained, ActorView
from orbit_lite.values._arguments import parse_arguments, parse_result, render_arguments
from orbit_lite.values._methods import read_only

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

_compat.restore(__name__)
