"""Takes the secrets out of the URLs that an error quotes, as those of HTTP clients and database drivers do."""

from __future__ import annotations

import logging
import re
import traceback
from contextlib import suppress
from typing import Final

REDACTED: Final = "[redacted]"

# ruff: noqa: S105  # these are patterns, and no passwords
# `re` compiles these patterns at their first use, which a program without errors never reaches.

#: A password ends at the last @. It may have a raw /, unless it looks like a port.
_PASSWORD: Final = r"(://[^\s:/\[]{0,256}:)(?!\d{1,5}[/?,\"'…])(?:(?!://)\S)+(?=@)"
#: The same in a text that was cut before the @.
_CUT_PASSWORD: Final = r"(://[^\s:/\[]{0,256}:)(?!\d{1,5}[/?,\"'…])(?:(?!://)[^\s@])+(?=…)"
#: With HTTP, a user without a password is a token.
_TOKEN: Final = r"(https?://)[^\s:/?@]+(?=@)"
_PARAMETER: Final = r"(?<=[?&;])([\w.%\[\]-]{1,64})=[^\s&?#\"'<>]+"
_SECRET_NAME: Final = r"(?i)key|token|secret|pass|pwd|auth|credential|signature|^(sig|jwt|code|appid)$"


def redact_urls(text: str) -> str:
    """Return the text with the secrets in its URLs redacted: passwords, tokens, and secret query parameters."""
    for pattern in (_PASSWORD, _CUT_PASSWORD, _TOKEN):
        text = re.sub(pattern, rf"\1{REDACTED}", text)
    return re.sub(_PARAMETER, _redact_parameter, text)


def _redact_parameter(parameter: re.Match[str]) -> str:
    name = parameter[1]
    return f"{name}={REDACTED}" if re.search(_SECRET_NAME, name) else parameter[0]


def redact_record(record: logging.LogRecord) -> bool:
    """Redact the secrets in the URLs of a log record's message and traceback, and return True.

    This is a logging filter that drops nothing. It protects the handlers of a program that embeds a node.
    """
    with suppress(Exception):  # a user's exception may raise on any access, which the handler reports
        message = record.getMessage()
        if (shown := redact_urls(message)) != message:
            record.msg = shown
            record.args = ()
        if record.exc_info:
            text = "".join(traceback.format_exception(*record.exc_info)).removesuffix("\n")
            if (shown := redact_urls(text)) != text:
                record.exc_text = shown  # formatters prefer it to `exc_info`
    return True
