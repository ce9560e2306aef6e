"""Files and values give the same result however people save and type them, or an error that names the cause."""

import asyncio
import json
import os
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite import ConfigurationError, OrbitClient, OrbitError, OrbitNode, ParseError
from orbit_lite._base.text import meant_by
from orbit_lite.actors.store.data_dir import KeptName, keep_name
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.credentials import read_password
from orbit_lite.cli.backup.shared import read_passphrase
from orbit_lite.cli.demo.rows import read_sheet
from orbit_lite.cli.develop.call import read_data
from orbit_lite.cli.main import main
from orbit_lite.config import DURATION, SIZE
from orbit_lite.etcd import EtcdConfig
from orbit_lite.model import NodeId
from orbit_lite.node import NodeConfig, load_config
from orbit_lite.node.security.bearer import TokenFile
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.settings.loading import SETTINGS
from orbit_lite.node.settings.naming import identified
from orbit_lite.rpc.client.balance.service_config import read_service_config
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.signing.tools import can_sign

WAYS_TO_SAVE = {
    "mark": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "blank lines": lambda text: f"\n \n{text}\n\n".encode(),
    "trailing blanks": lambda text: text.replace("\n", " \n").encode(),
    "no last newline": lambda text: text.rstrip("\n").encode(),
    "notepad": lambda text: f"\n{text}\n".replace("\n", "\r\n").encode("utf-8-sig"),
    "cr": lambda text: text.replace("\n", "\r").encode(),
}


@pytest.fixture(params=WAYS_TO_SAVE)
def save(request, tmp_path):
    def save(text):
        path = tmp_path / request.param
        path.touch(0o600)
        path.write_bytes(WAYS_TO_SAVE[request.param](text))
        return path

    return save


@pytest.fixture
def home(tmp_path, monkeypatch):
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


# ---------------------------------------------------------------- files


def test_a_configuration_file(save):
    config = load_config(save('[server]\nzone = "Zürich"\n[protocols.grpc]\nport = 7\n'), environ={}).config
    assert (config.zone, config.port) == ("Zürich", 7)


def test_a_file_of_tokens(save):
    tokens = TokenFile(save(f"shop client {'a' * 20}\n# nightly\nbackup operator {'b' * 20}\n"), "bank")
    assert [tokens(letter * 20).name for letter in "ab"] == ["shop", "backup"]


def test_a_password_in_a_file(save):
    path = save("Zoë's secret\n")
    password = {"blank lines": " \nZoë's secret", "trailing blanks": "Zoë's secret "}.get(path.name, "Zoë's secret")
    assert EtcdConfig.parse("etcd://me@a", {"ETCD_PASSWORD_FILE": f"{path}\r"}).password == password
    address = Address.parse("postgresql://me@a/b", {"PGPASSWORD_FILE": f"{path}\r"})
    assert read_password(address, "a", 5432) == password.encode()


def test_a_request_in_a_file(save):
    assert read_data("@" + str(save('{\n"name": "Zoë"\n}\n'))) == {"name": "Zoë"}


def test_a_file_of_events(save, capsys):
    event = json.dumps({"node": "a", "at": 1.0, "term": 1, "index": 1, "text": "one\u2028line"}, ensure_ascii=False)
    assert main(["timeline", "--json", str(save(f"{event}\n"))]) == 0
    assert "line" in capsys.readouterr().out


@pytest.mark.parametrize("separator", [",", ";", "\t", ", "])
def test_a_sheet(save, separator):
    rows = ["Transfers in May|||", "", "From|To|Amount|Note", 'Zoë|"Bob"|12.50|"a, b; c"', "|||", "Zoe\u0308|Bob|1|"]
    sheet = read_sheet(save("\n".join(rows).replace("|", separator) + "\n").read_bytes())
    found = [(one.sender, one.receiver, one.amount, one.note.strip()) for one in sheet.transfers]
    assert (found, sheet.rejections) == ([("Zoë", "Bob", 1250, "a, b; c"), ("Zoë", "Bob", 100, "")], ())


def test_a_sheet_with_semicolons_may_have_decimal_commas_but_nothing_is_guessed():
    sheet = read_sheet(b"x;y;5\nfrom;to;amount\na;b;12,5\na;b;1,234\na;b;1.234\n")
    assert [one.amount for one in sheet.transfers] == [1250]
    assert [one.first for one in sheet.rejections] == [1, 4, 5]
    with pytest.raises(ParseError, match="commas, semicolons or tabs"):
        read_sheet(b"from|to|amount\n")


@pytest.fixture(scope="module")
def cluster_file(tmp_path_factory):
    async def found(folder):
        async with OrbitNode(port=0, data_dir=folder, new_cluster=True, secure=True):
            return replace(ClusterFile.read(folder / "cluster.pem"), endpoints=("https://bank:1",))

    if not can_sign():
        pytest.skip("needs openssl or cryptography")
    return asyncio.run(found(tmp_path_factory.mktemp("node")))


def test_a_cluster_file(save, cluster_file):
    path = save(cluster_file.text)
    if path.name == "cr":
        with pytest.raises(ConfigurationError, match="with LF or CRLF"):
            credentials_of(path)[1].for_client()
        return
    file, credentials = credentials_of(path)
    assert (file, credentials.identity) == (cluster_file, cluster_file.identity)


READERS = {
    "settings": lambda path: load_config(path, environ={}),
    "tokens": lambda path: TokenFile(path, "bank"),
    "etcd's password": lambda path: EtcdConfig.parse("etcd://me@a", {"ETCD_PASSWORD_FILE": str(path)}),
    "password_file": lambda path: read_password(
        Address.parse("postgresql://me@a", {"PGPASSWORD_FILE": str(path)}), "a", 1
    ),
    ".pgpass": lambda path: read_password(Address.parse("postgresql://me@a", {"PGPASSFILE": str(path)}), "a", 1),
    "passphrase": read_passphrase,
    "cluster file": credentials_of,
}


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("reader", [*READERS, "request"])
def test_another_encoding_is_refused_by_the_name_of_its_file(tmp_path, reader, encoding):
    path = tmp_path / "saved.txt"
    path.touch(0o600)
    path.write_text("*:*:*:*:grün\n" if encoding == "cp1252" else "*:*:*:*:green\n", encoding=encoding)
    read = READERS.get(reader, lambda path: read_data(f"@{path}"))
    with pytest.raises((OrbitError, ValueError), match=r"saved\.txt.*save it as UTF-8"):
        read(path)


@pytest.mark.parametrize("reader", READERS)
def test_a_huge_file_is_refused_without_being_read(tmp_path, reader):
    path = tmp_path / "huge.txt"
    path.touch(0o600)
    os.truncate(path, 1 << 30)
    with pytest.raises((OrbitError, ValueError), match=r"huge\.txt.*is larger than"):
        READERS[reader](path)


def test_files_of_tokens_may_be_joined_with_their_marks(save):
    tokens = TokenFile(save(f"shop client {'a' * 20}\n\ufeffbackup operator {'b' * 20}\n"), "bank")
    assert tokens("b" * 20).name == "backup"


@pytest.mark.parametrize(
    ("word", "meant"),
    [("account", "Account"), ("Acconut", "Account"), ("userid", "user_id"), ("Accounting", ""), ("Account2", "")],
)
def test_only_a_close_name_is_a_typo(word, meant):
    assert meant_by(word, ["Account", "user_id"]) == meant


@pytest.mark.parametrize(
    ("word", "known"),
    [("min_price", "max_price"), ("start_date", "start_time"), ("created_by", "created_at"), ("Producer", "Product")],
)
def test_a_name_that_differs_in_two_letters_is_another_name(word, known):
    assert meant_by(word, [known]) == ""


def test_case_and_separators_do_not_count_in_a_typo():
    assert meant_by("userIdHash", ["user_id_hash"]) == "user_id_hash"


def test_only_the_line_of_pgpass_that_is_used_must_be_utf8(tmp_path):
    path = tmp_path / "pgpass"
    path.touch(0o600)
    path.write_bytes("# Büro\nlegacy:*:*:me:grün\n".encode("latin-1") + "a:*:*:me:grün\n".encode("utf-8-sig"))
    address = Address.parse("postgresql://me@a", {"PGPASSFILE": str(path)})
    assert read_password(address, "a", 1) == "grün".encode()
    assert read_password(address, "needs-none", 1) == b""
    with pytest.raises(ValueError, match="pgpass is not UTF-8 in line 2"):
        read_password(address, "legacy", 1)


def test_a_service_config_may_begin_with_a_mark():
    assert read_service_config('\ufeff{"healthCheckConfig": {"serviceName": "a"}}\r\n').health_service == "a"


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        ('[server]\nzone = "Zürich"'.encode("cp1252"), "not UTF-8 in line 2"),
        ("[server]".encode("utf-16-le"), "not UTF-8 in line 1"),
        ("[server]\nzone = \u201ca\u201d".encode(), "is not TOML: .*line 2, column 8"),
        (rb'server.data_dir = "C:\temp"', "single quotes"),
        (b'server.data_dir = "$HOME/bank"', "without variables"),
        (b'pool.service_config = "service.json"', "pool.service_config: must be JSON: give the file's content"),
        (b"""pool.service_config = '{"methodConfig": 3}'""", "pool.service_config.*methodConfig"),
        (b"a = " + b"[" * 5000, "is not TOML"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_mistake_in_a_configuration_file_is_named(tmp_path, data, cause):
    (tmp_path / "node.toml").write_bytes(data)
    with pytest.raises(ConfigurationError, match=cause):
        load_config(tmp_path / "node.toml", environ={})


# ---------------------------------------------------------------- values


@pytest.mark.parametrize("stray", [" {} ", "{}\r", "\ufeff{}\xa0\n"])
def test_stray_blanks_change_no_setting(stray):
    rows = {key: value for key, value, _ in load_config(environ={}, search=()).rows() if value not in (None, [], {})}
    rows |= {
        "server.node_id": "a:b",
        "server.zone": "west",
        "server.data_dir": "bank",
        "server.advertise": "a:1",
        "cluster.seed_nodes": ["b@b:1", "c:1"],
        "cluster.directory": "etcd://a:2379",
        "cluster.state": "postgresql://me@a/b",
        "raft.join": ["b:1"],
    }
    texts = {key: ",".join(value) if isinstance(value, list) else str(value) for key, value in rows.items()}
    plain, strayed = ({key: form.format(text) for key, text in texts.items()} for form in ("{}", stray))
    expected = load_config(environ={}, overrides=plain, search=()).config
    assert load_config(environ={}, overrides=strayed, search=()).config == expected
    assert NodeConfig(port=stray.format(7), zone=stray.format("a"), actor_modules=[stray.format("b")]) == NodeConfig(
        port=7, zone="a", actor_modules=["b"]
    )
    assert load_config(environ={"ORBIT_GRPC_PORT": stray.format("")}, search=()).config.port == 50051
    assert repr(OrbitClient(stray.format("a:1"), token=stray.format("t"))) == "<OrbitClient http://a:1>"


def test_quotes_in_a_variable_get_a_warning():
    (warning,) = load_config(environ={"ORBIT_CLUSTER_ID": '"shop"'}, search=()).warnings
    assert "quotes in ORBIT_CLUSTER_ID" in warning


_PIECES = [
    "",
    " ",
    "\r",
    "\0",
    "\udc80",
    "~",
    "~nobody-here",
    "/",
    ":",
    "@",
    ",",
    "[",
    "]",
    "{",
    "%",
    ".",
    "-",
    "é",
    "1",
]
_PIECES += ["9" * 70, "²", "s", "MB", "off", "nan", "http://", "etcd://", "postgresql://", "unix:", "?", "a=b", "::1"]
_TEXTS = st.lists(st.sampled_from(_PIECES), max_size=4).map("".join)
_VALUES = st.recursive(
    _TEXTS | st.booleans() | st.integers() | st.floats() | st.dates(),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(_TEXTS | st.just("actor"), inner, max_size=2),
    max_leaves=3,
)


@pytest.mark.slow
@settings(max_examples=settings().max_examples * 2)
@given(_VALUES)
def test_any_value_of_any_setting_loads_or_is_an_error_that_names_a_setting(value):
    for setting in {
        setting.kind.name + setting.key * (setting.kind.name == "text"): setting for setting in SETTINGS
    }.values():
        try:
            json.dumps(list(load_config(environ={}, overrides={setting.key: value}, search=()).rows()))
        except ConfigurationError as error:
            assert any(other.key in error.message for other in SETTINGS)  # noqa: PT017


@pytest.mark.parametrize(
    ("written", "seconds"),
    [("1m30s", 90), ("1h 30m", 5400), ("1d2h3m4s5ms", 93784.005), ("1.5 Hours", 5400), ("10 min", 600), (".5S", 0.5)],
)
def test_durations_combine_and_spell_their_units(written, seconds):
    assert DURATION.read(written) == DURATION.read(timedelta(seconds=seconds)) == seconds


@pytest.mark.parametrize("written", ["1m30", "30s1m", "1s1s", "1,5s", "1:30", "5M", "m", "0 9 * * *"])
def test_a_duration_is_not_guessed(written):
    with pytest.raises(ValueError, match="1m30s"):
        DURATION.read(written)


@pytest.mark.parametrize(
    ("written", "size"),
    [
        ("16MB", 16_000_000),
        ("16 mib", 16 << 20),
        ("16Mi", 16 << 20),
        ("1.5GiB", 3 << 29),
        ("2kB", 2000),
        ("9 bytes", 9),
    ],
)
def test_sizes_count_by_1000_or_by_1024_as_they_say(written, size):
    assert SIZE.read(written) == size


@pytest.mark.parametrize(
    ("written", "cause"), [("16M", '"16MiB" or "16MB"'), ("1.024KB", "thousands"), ("1.5", "bytes")]
)
def test_a_size_is_not_guessed(written, cause):
    with pytest.raises(ValueError, match=cause):
        SIZE.read(written)


@pytest.mark.parametrize(
    ("written", "host"), [("LOCALHOST", "localhost"), ("localhost.", "localhost"), ("[::1]", "::1")]
)
def test_each_spelling_of_loopback_needs_no_certificates(written, host):
    config = OrbitNode(bind=written, http_bind=written).config
    assert (config.bind, config.http_bind) == (host, host)


@pytest.mark.parametrize("written", ["127.0.0.1:50051", "[::1]:50051", "http://localhost", "a..b", "a" * 64])
def test_an_address_to_listen_on_is_only_a_host(written):
    with pytest.raises(ConfigurationError, match="a host name or address, without a port"):
        NodeConfig(bind=written)


def test_a_tilde_is_the_home_folder(home, cluster_file, capsys):
    (home / "node.toml").write_text('server.data_dir = "~/bank"')
    cluster_file.write(home / "bank.pem")
    assert load_config(environ={"ORBIT_CONFIG": "~/node.toml\r"}).config.data_dir == home / "bank"
    assert NodeConfig(data_dir=Path("~/bank")).data_dir == home / "bank"
    assert cluster_file.endpoints[0] in repr(OrbitClient(cluster_file="~/bank.pem"))
    assert main(["config", "--config=~/node.toml", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["file"] == str(home / "node.toml")


@pytest.mark.parametrize("folder", ["~/bank", "bank "])
def test_a_node_keeps_the_folder_and_the_name_that_it_has_exactly_as_written(home, folder):
    Path(folder).mkdir(parents=True)
    keep_name(Path(folder), KeptName(NodeId("a ")))
    config = identified(NodeConfig(data_dir=folder, node_id="a "))
    assert (config.data_dir, config.node_id) == (Path(folder), NodeId("a "))


# ---------------------------------------------------------------- the terminal


@pytest.mark.parametrize("options", [["--json"], []])
def test_control_characters_reach_no_terminal_and_json_keeps_its_meaning(home, capsys, options):
    name = "a\x9b31mb\u202ec"
    (home / f"{name}.toml").write_text(f'server.zone = "{name}"', encoding="utf-8")
    assert main(["config", "--changed", "--config", str(home / f"{name}.toml"), *options]) == 0
    assert main(["config", "--config", f"no {name}", *options]) == 1
    out, err = capsys.readouterr()
    assert r"a\u009b31mb\u202ec" in out
    assert r"a\u009b31mb\u202ec" in err
    assert not {"\x9b", "\u202e"} & {*out, *err}
    if options:
        assert json.loads(out)["settings"]["server.zone"]["value"] == name
