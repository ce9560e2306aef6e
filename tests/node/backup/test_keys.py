"""The keys that a backup keeps."""

import json
import subprocess
import tempfile

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.node.backup import keys as _keys
from orbit_lite.node.backup.keys import Keys
from orbit_lite.security.authority import Authority
from orbit_lite.security.signing import tools as signing

pytestmark = pytest.mark.skipif(not signing.can_sign(), reason="needs openssl or cryptography")


@pytest.fixture
def keys(monkeypatch):
    monkeypatch.setattr(_keys, "_ROUNDS", 10)
    authority = Authority.found(1_800_000_000, Authority.found(1_800_000_000))
    return Keys(authority, (authority.pair.certificate,), "bank")


@pytest.mark.parametrize("by_package", ["dump", "parse"])
def test_either_tool_reads_what_the_other_has_encrypted(keys, monkeypatch, by_package):
    pytest.importorskip("cryptography")
    program = signing._openssl()
    monkeypatch.setattr(signing, "_openssl", lambda: None if by_package == "dump" else program)
    text = keys.dump("caf\u00e9")
    assert keys.authority.pair.key.splitlines()[1] not in text
    monkeypatch.setattr(signing, "_openssl", lambda: None if by_package == "parse" else program)
    assert Keys.parse(text, lambda: "cafe\u0301") == keys


def test_nobody_adds_a_trusted_authority_without_the_passphrase(keys):
    document = json.loads(keys.dump("secret"))
    document["roots"].append(Authority.found(1_800_000_000).pair.certificate)
    with pytest.raises(ConfigurationError, match="passphrase"):
        Keys.parse(json.dumps(document), lambda: "secret")


def test_keys_of_a_newer_release_are_named_as_such():
    with pytest.raises(ConfigurationError, match="use a newer one"):
        Keys.parse('{"format": 2}', str)


@pytest.mark.skipif(signing._openssl() is None, reason="needs openssl")
def test_no_temporary_file_holds_a_plain_key_or_its_password(tmp_path, monkeypatch, request):
    seen, run = [], subprocess.run

    def look_after(*arguments, **options):
        done = run(*arguments, **options)
        seen.extend(path.read_text(encoding="utf-8") for path in tmp_path.rglob("*") if path.is_file())
        assert "BEGIN PRIVATE KEY" not in "".join(seen)
        assert options["env"][signing._PASSWORD] not in "".join(seen)
        return done

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(subprocess, "run", look_after)
    keys = request.getfixturevalue("keys")
    assert Keys.parse(keys.dump("secret"), lambda: "secret") == keys
    assert "BEGIN ENCRYPTED PRIVATE KEY" in "".join(seen)
