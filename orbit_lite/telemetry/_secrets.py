"""Takes the secrets out of the URLs that an error quotes, as those of HTTP clients and database drivers do."""

from __future__ import annotations

import logging
import re
import traceback
from contextlib import suppress
from typing import Final

REDACTED: Final = "[redacted]"

#: A password ends at the last @. It may have a raw /, unless it looks like a port.
_PASSWORD: Final = re.compile(r"(://[^\s:/\[]{0,256}:)(?!\d{1,5}[/?,\"'…])(?:(?!://)\S)+(?=@)")
#: The same in a text that was cut before the @.
_CUT_PASSWORD: Final = re.compile(r"(://[^\s:/\[]{0,256}:)(?!\d{1,5}[/?,\"'…])(?:(?!://)[^\s@])+(?=…)")
#: With HTTP, a user without a password is a token.
_TOKEN: Final = re.compile(r"(https?://)[^\s:/?@]+(?=@)")
_PARAMETER: Final = re.compile(r"(?<=[?&;])([\w.%\[\]-]{1,64})=[^\s&?#\"'<>]+")
_SECRET_NAME: Final = re.compile(
    r"key|token|secret|pass|pwd|auth|credential|signature|^(sig|jwt|code|appid)$", re.IGNORECASE
)


def redact_urls(text: str) -> str:
    """Return the text with the secrets in its URLs redacted: passwords, tokens, and secret query parameters."""
    for pattern in (_PASSWORD, _CUT_PASSWORD, _TOKEN):
        text = pattern.sub(rf"\1{REDACTED}", text)
    return _PARAMETER.sub(lambda found: f"{found[1]}={REDACTED}" if _SECRET_NAME.search(found[1]) else found[0], text)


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
