"""Write what docs/reference/ takes from the code: commands, settings, errors and metrics.

Run it after you change one of them: .venv/bin/python scripts/reference.py
"""

from __future__ import annotations

import ast
import inspect
import json
import operator
import re
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path

import click

from orbit_lite.cli.codes import CODES, FAMILIES, Explanation
from orbit_lite.cli.main import cli
from orbit_lite.config import Config
from orbit_lite.node.settings.loading import SETTINGS, Setting
from orbit_lite.node.settings.node_config import NodeConfig
from orbit_lite.telemetry.families import HELP

FOLDER = Path(__file__).resolve().parent.parent / "docs" / "reference"
BEGIN = "<!-- scripts/reference.py writes all below -->\n"


def main() -> None:
    for name in PAGES:
        page = FOLDER / name
        page.write_text(written(page), encoding="utf-8")


def written(page: Path) -> str:
    """Return what a page should contain: its own beginning, and what follows from the code."""
    return page.read_text(encoding="utf-8").partition(BEGIN)[0] + BEGIN + PAGES[page.name]()


# ---------------------------------------------------------------- commands


def options(command: click.Command) -> list[click.Option]:
    return [option for option in command.params if isinstance(option, click.Option) and not option.hidden]


#: Options of all commands that ask a node. The page explains them above.
SHARED = [(option.opts, option.help) for option in options(cli.commands["status"])]


def all_commands() -> str:
    """Return a section for each command."""
    return "".join(command_section(name, command) for name, command in commands(cli))


def commands(group: click.Group, prefix: str = "") -> Iterator[tuple[str, click.Command]]:
    """Yield all commands with their names, those of a group behind it."""
    for name, command in sorted(group.commands.items()):
        yield prefix + name, command
        if isinstance(command, click.Group):
            yield from commands(command, f"{name} ")


def command_section(name: str, command: click.Command) -> str:
    """Return the heading, how to write the command, its help, and a table of its own options."""
    context = click.Context(command, info_name=f"orbit-lite {name}")
    usage = " ".join((f"orbit-lite {name}", *command.collect_usage_pieces(context)))
    known = SHARED + [(option.opts, option.help) for option in options(cli.commands["serve"]) if name == "config"]
    table = "".join(
        option_row(option, context) for option in options(command) if (option.opts, option.help) not in known
    )
    head = "\n| option | meaning |\n|---|---|\n" if table else ""
    level = "##" if " " not in name else "###"
    return f"\n{level} {name}\n\n`{usage}`\n\n{prose(command.help or '')}{head}{table}"


def prose(text: str) -> str:
    """Return a help text as paragraphs. Paragraphs that click must not wrap stay as they are."""
    paragraphs = []
    for paragraph in re.split(r"\n\s*\n", inspect.cleandoc(text)):
        if paragraph.startswith("\b"):
            paragraphs.append("\n".join(f"    {line}" for line in paragraph.splitlines()[1:]))
        else:
            paragraphs.append(" ".join(paragraph.split()))
    return "\n\n".join(paragraphs) + "\n"


def option_row(option: click.Option, context: click.Context) -> str:
    record = option.get_help_record(context) or ("", "")
    names, meaning = (" ".join(text.split()).replace("|", "\\|") for text in record)
    # A bound of ten digits is only the size of a message's field.
    meaning = re.sub(r" *\[-\d{10,}<=x<=\d{10,}\]", "", meaning)
    meaning = re.sub(r"(\d+)<=x<=\d{10,}", r"x>=\1", meaning)
    return f"| `{names}` | {meaning} |\n"


# ---------------------------------------------------------------- settings


#: The calls that take a class of settings in a program without a node.
WITHOUT_NODE = {
    "ServerConfig": ("Server(config=…)",),
    "Http2Config": ("ServerConfig(http2=…)",),
    "RaftConfig": ("RaftConsensus(config=…)",),
    "TransportConfig": (
        "Channel(config=…)",
        "ConnectionPool(config=…)",
        "BalancedChannel(config=…)",
        "BlockingChannel(config=…)",
    ),
    "RetryConfig": ("ConnectionPool(retry=…)", "BalancedChannel(retry=…)", "BlockingChannel(retry=…)"),
    "PoolConfig": ("ConnectionPool(pool=…)", "BalancedChannel(pool=…)", "BlockingChannel(pool=…)"),
    "BreakerConfig": ("ConnectionPool(breaker=…)", "BalancedChannel(breaker=…)", "BlockingChannel(breaker=…)"),
}


def all_settings() -> str:
    """Return the table of classes, and a section for each table of the file, in the order of the fields."""
    rows: dict[str, list[str]] = {}
    for setting in SETTINGS:
        table, _, name = setting.key.rpartition(".")
        variables = "<br>".join(f"`{variable}`" for variable in setting.env + setting.fallback_env) or "–"
        value = operator.attrgetter(setting.attribute)(NodeConfig())
        default = "–" if value is None else f"`{json.dumps(setting.kind.show(value))}`"
        holder, _, field = setting.attribute.rpartition(".")
        cells = (f"`{name}`", variables, f"`{class_at(holder).__name__}.{field}`", default, setting_meaning(setting))
        rows.setdefault(table, []).append(f"| {' | '.join(cells)} |\n")
    head = "| key | variable | in Python | default | meaning |\n|---|---|---|---|---|\n"
    return all_classes() + "".join(f"\n## [{table}]\n\n{head}{''.join(lines)}" for table, lines in rows.items())


def all_classes() -> str:
    """Return a section that says where each class of settings comes from, and which argument takes it."""
    rows = ""
    for path in dict.fromkeys(setting.attribute.rpartition(".")[0] for setting in SETTINGS):
        cls, (holder, _, field) = class_at(path), path.rpartition(".")
        package = ".".join(cls.__module__.split(".")[:2])
        home = package if cls.__name__ in import_module(package).__all__ else cls.__module__
        argument = f"{class_at(holder).__name__}({field}=…)" if path else "OrbitNode(config)"
        calls = ", ".join(f"`{call}`" for call in WITHOUT_NODE.get(cls.__name__, ())) or "–"
        table = next(s.key.rpartition(".")[0] for s in SETTINGS if s.attribute.rpartition(".")[0] == path)
        name = f"[`{cls.__name__}`](#{table.replace('.', '')})"
        rows += f"| {name} | `{home}` | {calls} | `{argument}` |\n"
    head = "| class | import it from | without a node | for a node |\n|---|---|---|---|\n"
    return f"\n## Classes in Python\n\n{head}{rows}"


def class_at(path: str) -> type[Config]:
    """Return the class of a section of NodeConfig, such as `server.http2`. The empty path is NodeConfig itself."""
    return type(operator.attrgetter(path)(NodeConfig())) if path else NodeConfig


def setting_meaning(setting: Setting) -> str:
    """Return the first paragraph of a setting's docstring, with `None` as a file writes it.

    Further paragraphs have reasons and mechanisms, for readers of the code.
    """
    holder, _, name = setting.attribute.rpartition(".")
    none = "unset" if setting.kind.none is None else f"`{setting.kind.none}`"
    meaning = docstrings(class_at(holder))[name].partition("\n\n")[0]
    return " ".join(meaning.split()).replace("None", none).replace("|", "\\|")


def docstrings(cls: type) -> dict[str, str]:
    """Return the text below each field of a class."""
    (definition,) = ast.parse(inspect.getsource(cls)).body
    assert isinstance(definition, ast.ClassDef)  # noqa: S101  (for mypy)
    return {
        field.target.id: text.value.value
        for field, text in zip(definition.body, definition.body[1:], strict=False)
        if isinstance(field, ast.AnnAssign) and isinstance(field.target, ast.Name)
        if isinstance(text, ast.Expr) and isinstance(text.value, ast.Constant) and isinstance(text.value.value, str)
    }


# ---------------------------------------------------------------- errors


def all_errors() -> str:
    """Return a section for each family, and in it one for each code."""
    return "".join(
        f"\n## {title}\n" + "".join(error_section(code, CODES[code]) for code in CODES if code.startswith(family))
        for family, title in FAMILIES.items()
    )


def error_section(code: str, error: Explanation) -> str:
    """Return the heading, which links can name, and what there is to say."""
    steps = [f"- **{name}:** {text}\n" for name, text in (("Check", error.check), ("Fix", error.fix)) if text]
    text = f"\n### {code}\n\n`{error.name}`. {error.cause}\n" + ("\n" if steps else "") + "".join(steps)
    return text.replace("](", "](../")  # links in the catalogue begin at docs/


# ---------------------------------------------------------------- metrics


def all_metrics() -> str:
    """Return a row for each metric."""
    rows = "".join(f"| `{name}` | {text} |\n" for name, text in HELP.items())
    return f"\n| metric | what it tells |\n|---|---|\n{rows}"


PAGES: dict[str, Callable[[], str]] = {
    "cli.md": all_commands,
    "configuration.md": all_settings,
    "errors.md": all_errors,
    "metrics.md": all_metrics,
}

if __name__ == "__main__":
    main()
