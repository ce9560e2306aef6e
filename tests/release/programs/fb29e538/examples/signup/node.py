"""What `orbit-lite serve --actors signup.node:setup` hosts."""

import django

from orbit_lite.actors import ActorRegistry


def setup(registry: ActorRegistry) -> None:
    django.setup()
    from signup.tasks import Member  # noqa: PLC0415  # Django's models cannot be imported earlier

    registry.register(Member)
