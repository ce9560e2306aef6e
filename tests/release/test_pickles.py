"""Settings that an earlier release has pickled keep their meaning."""

import base64
import pickle

import pytest

from orbit_lite.rpc import ServerConfig

#: `ServerConfig(cancel_grace=7.0, compression="gzip")`, as two releases have pickled it.
OF_0_7_0 = """
gASVYAEAAAAAAACMGW9yYml0X2xpdGUucnBjLnJwY19jb25maWeUjAxTZXJ2ZXJDb25maWeUk5QpgZRdlChKAAAAAU0AAUdAJAAAAAAAAEvIR0C8IAAA
AAAAR0A0AAAAAAAAR0AkAAAAAAAATk5KAAAAAk5KAAAAEEc/8AAAAAAAAIlHQBwAAAAAAACMBGd6aXCUTkdAcsAAAAAAAE5OjB1vcmJpdF9saXRlLmh0
dHAyLmh0dHAyX2NvbmZpZ5SMC0h0dHAyQ29uZmlnlJOUKYGUXZQoTQABSgAAEABOaAaMDERlZmF1bHRMaW1pdJSTlEoAAEAAhZSBlEoAAAABiEoAAAEA
TQBAS4BLCEdAJAAAAAAAAEdAJAAAAAAAAEdAJAAAAAAAAEdAPgAAAAAAAGgMS8iFlIGUR0CPQAAAAAAAR0BAgAAAAAAASzJLIEdAcsAAAAAAAEdAJAAA
AAAAAEsCS2RLZGViZWIu
"""
OF_0_8_0 = """
gASVYQEAAAAAAACMGW9yYml0X2xpdGUucnBjLnJwY19jb25maWeUjAxTZXJ2ZXJDb25maWeUk5QpgZRdlChKAAAAAU5NAAFHQCQAAAAAAABLyEdAvCAA
AAAAAEdANAAAAAAAAEdAJAAAAAAAAE5OSgAAAAJOSgAAABBHP/AAAAAAAACJR0AcAAAAAAAAjARnemlwlE5HQHLAAAAAAABOTowdb3JiaXRfbGl0ZS5o
dHRwMi5odHRwMl9jb25maWeUjAtIdHRwMkNvbmZpZ5STlCmBlF2UKE0AAUoAABAATmgGjAxEZWZhdWx0TGltaXSUk5RKAABAAIWUgZRKAAAAAYhKAAAB
AE0AQEuASwhHQCQAAAAAAABHQCQAAAAAAABHQCQAAAAAAABHQD4AAAAAAABoDEvIhZSBlEdAj0AAAAAAAEdAQIAAAAAAAEsySyBHQHLAAAAAAABHQCQA
AAAAAABLAktkS2RlYmViLg==
"""


@pytest.mark.parametrize("pickled", [OF_0_7_0, OF_0_8_0], ids=["0.7.0", "0.8.0"])
def test_a_server_config_keeps_each_value_in_its_field(pickled):
    restored = pickle.loads(base64.b64decode(pickled))  # noqa: S301
    assert restored == ServerConfig(cancel_grace=7.0, compression="gzip", max_handshakes=200)  # their default


def test_a_pickle_keeps_the_fields_that_were_added_since():
    assert pickle.loads(pickle.dumps(ServerConfig(max_threads=3))).max_threads == 3  # noqa: S301
