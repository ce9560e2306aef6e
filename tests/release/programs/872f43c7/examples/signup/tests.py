"""Run `python -m django test signup --settings signup.settings` in the folder above.

On a node, a task has a database connection of its own, so its test is no `TestCase`, which never commits.
"""

import asyncio
from unittest.mock import patch

from django.contrib.auth.models import User
from django.core import mail
from django.test import TestCase, TransactionTestCase, override_settings

from orbit_lite.django import setup
from orbit_lite.django.models import PendingTask
from orbit_lite.testing import MemoryNode
from signup.tasks import welcome

ANN = {"name": "ann", "email": "ann@example.com"}


class SignUp(TestCase):
    @override_settings(TASKS={"default": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"}})
    def test_a_user_is_welcomed_once(self):
        for _ in range(2):
            self.client.post("/users", ANN)
        self.assertEqual([(sent.to, sent.subject) for sent in mail.outbox], [(["ann@example.com"], "Welcome")])

    def test_a_request_that_rolls_back_starts_nothing(self):
        with patch("signup.views.JsonResponse", side_effect=RuntimeError), self.assertRaises(RuntimeError):
            self.client.post("/users", ANN)
        self.assertFalse(PendingTask.objects.exists())


class OnANode(TransactionTestCase):
    async def test_a_mail_that_fails_is_sent_again(self):
        user = await User.objects.acreate(username="ann")
        with patch.object(User, "email_user", side_effect=[OSError("no mail server"), None]):
            async with MemoryNode(actors=[setup]):
                result = await welcome.aenqueue(user.pk)
                while not result.is_finished:
                    await asyncio.sleep(0.1)
                    await result.arefresh()
        self.assertEqual((result.status, result.attempts), ("SUCCESSFUL", 2))
