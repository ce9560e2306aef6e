"""The digests that actors save of a message stay the same when one of its fields becomes secret."""

import pytest

from orbit_lite.actors.transactions.fingerprints import Fingerprints
from orbit_lite.actors.workflows.replay.identity.arguments import digest_of, plain_text
from orbit_lite.actors.workflows.replay.identity.data import data_digests
from orbit_lite.actors.workflows.replay.identity.earlier import values_digest
from orbit_lite.actors.workflows.replay.tasks.branches import Branch

SCHEMA = """syntax = "proto3";
message Login { string user = 1; string password = 2 [debug_redact = true]; }
message Mount { Login login = 1; map<string, string> secrets = 2 [debug_redact = true]; }
"""
#: What release 0.16.0, which had no secret fields, has computed: in the default style, and with `--unset none`.
SAVED = {
    "step": "2b6d861883f5",
    "step's data": ("cc0c5a56cfd0", ""),
    "step of 0.3.0": "70ced704c4f4",
    "task": "a8d2a034",
    "transaction": "cf5aa538ec46",
    "transaction's closure": "8f51325a32ef",
}


async def mount(request):
    """Stands for a step, a task or a transaction."""


def digests_of(request):
    task = mount(request)
    label = Branch().fork(task).label
    task.close()
    return {
        "step": digest_of(plain_text([request], {})),
        "step's data": data_digests(mount, [request, {"all": [request]}], ()),
        "step of 0.3.0": values_digest([request], {}, ()),
        "task": label,
        "transaction": digest_of(Fingerprints("id", mount, [request, {"all": [request]}]).text),
        "transaction's closure": digest_of(Fingerprints("id", lambda: request, []).text),
    }


@pytest.mark.pypy
def test_the_digests_of_a_message_with_secrets_are_those_that_were_saved_before(make, nullable):
    module = make(SCHEMA, nullable=nullable).module()
    request = module.Mount(login=module.Login(user="ada", password="sesame"), secrets={"key": "value"})
    assert digests_of(request) == SAVED, (
        "stored runs and results have these digests, so keep SAVED and mend the code: see 'Change a stored format' in "
        "docs/contributing/releasing.md"
    )
