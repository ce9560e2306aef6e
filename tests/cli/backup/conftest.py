import asyncio

import pytest


@pytest.fixture
def command(orbit):
    """Run the program beside the event loop. It must end with `status`."""

    async def run(*arguments, at=None, status=0):
        place = () if at is None else ("-e", at.url, "--timeout", "60s")
        if at is not None and at.certificates.has_authority and "--cluster-file" not in arguments:
            place += ("--cluster-file", at.certificates.file)
        told = await asyncio.to_thread(orbit, *arguments, *place)
        assert told.status == status, told.err
        return told

    return run
