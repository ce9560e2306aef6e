"""Run `python -m django test signup --settings signup.settings` in the folder above.

A step has a database connection of its own, so these are no `TestCase`, which never commits.
"""

from contextlib import asynccontextmanager
from unittest.mock import patch

from django.core import mail
from django.test import TransactionTestCase

from orbit_lite.testing import MemoryNode
from signup.node import setup
from signup.tasks import Member

ANN = {"name": "ann", "email": "ann@example.com"}


@asynccontextmanager
async def running_node():
    async with MemoryNode(actors=[setup]) as node:
        with patch("signup.views.orbit", node.blocking()):
            yield node


class SignUp(TransactionTestCase):
    async def test_a_user_is_welcomed_once(self):
        async with running_node() as node:
            for _ in range(2):
                user_id = (await self.async_client.post("/users", ANN)).json()["id"]
                await node.get_run(node.actor(Member, user_id).welcome, "welcome").result()
        self.assertEqual([(sent.to, sent.subject) for sent in mail.outbox], [(["ann@example.com"], "Welcome")])

    async def test_a_request_that_rolls_back_starts_nothing(self):
        with (
            patch("signup.views.orbit") as orbit,
            patch("signup.views.JsonResponse", side_effect=RuntimeError),
            self.assertRaises(RuntimeError),
        ):
            await self.async_client.post("/users", ANN)
        orbit.launch.assert_not_called()
