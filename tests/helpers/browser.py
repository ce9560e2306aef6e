"""A headless Chromium for tests, driven over a pipe.

https://chromedevtools.github.io/devtools-protocol/ describes the commands.
"""

from __future__ import annotations

import base64
import itertools
import json
import os
import select
import shutil
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from subprocess import PIPE, Popen
from types import TracebackType
from typing import Any, Self

__all__ = ["CHROMIUM", "Browser"]

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome") or shutil.which("chromium-browser")

#: Chromium reads commands from descriptor 3, and answers to 4. A shell arranges that: `preexec_fn` would need a real
#: fork, whose child may die in the handlers of libraries with threads, such as grpcio.
_CONNECT = 'exec "$@" 3<&0 4>&1 </dev/null >&2'

_OPTIONS = (
    "--headless=new",
    "--no-sandbox",  # tests run as root in containers
    "--no-first-run",
    "--no-proxy-server",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--remote-debugging-pipe",
)


class Browser:
    """One window.

    prefix: a command that runs the browser, such as `nsenter`.
    problems: what its console and its security policy complained about.
    """

    def __init__(
        self, width: int = 1200, height: int = 900, *, patience: float = 20.0, prefix: tuple[str, ...] = ()
    ) -> None:
        self._prefix = prefix
        self._patience = patience  # seconds to wait for an answer
        self.problems: list[str] = []
        self._size = width, height
        self._numbers = itertools.count(1)
        self._session = ""

    def __enter__(self) -> Self:
        assert CHROMIUM is not None
        with ExitStack() as stack:
            profile = stack.enter_context(tempfile.TemporaryDirectory(prefix="chromium-", ignore_cleanup_errors=True))
            self._log = Path(profile, "output.txt")
            command = ("sh", "-c", _CONNECT, "sh", CHROMIUM, *_OPTIONS, f"--user-data-dir={profile}", "about:blank")
            with self._log.open("wb") as log:
                process = stack.enter_context(Popen((*self._prefix, *command), stdin=PIPE, stdout=PIPE, stderr=log))
            stack.callback(process.kill)
            assert process.stdin is not None
            assert process.stdout is not None
            self._to, self._from = process.stdin.fileno(), process.stdout.fileno()
            self._received = bytearray()
            self.add_tab()
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()

    def command(self, method: str, **parameters: Any) -> Any:
        """Send a command, and return its result."""
        number = next(self._numbers)
        message = {"id": number, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        with suppress(BrokenPipeError):  # `_read` says why
            os.write(self._to, json.dumps(message).encode() + b"\0")
        while True:
            answer = self._read()
            if answer.get("id") == number:
                assert "error" not in answer, answer
                return answer["result"]

    def _read(self) -> dict[str, Any]:
        while b"\0" not in self._received:
            assert select.select([self._from], [], [], self._patience)[0], "the browser does not answer"
            piece = os.read(self._from, 1 << 20)
            assert piece, f"the browser has ended: {self._log.read_text(errors='replace')[-2000:]}"
            self._received += piece
        text, _, self._received = self._received.partition(b"\0")
        answer: dict[str, Any] = json.loads(text)
        if answer.get("method") == "Runtime.exceptionThrown":
            details = answer["params"]["exceptionDetails"]
            self.problems.append(details.get("exception", {}).get("description", details["text"]))
        elif answer.get("method") == "Log.entryAdded" and answer["params"]["entry"]["level"] == "error":
            self.problems.append(answer["params"]["entry"]["text"])
        return answer

    def add_tab(self) -> None:
        """Open a tab, and go on in it. The tabs before it are hidden."""
        self._session = ""
        target = self.command("Target.createTarget", url="about:blank")["targetId"]
        self._session = self.command("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log"):
            self.command(f"{domain}.enable")
        self.resize(*self._size)

    def resize(self, width: int, height: int) -> None:
        """Change the size of the window. A narrow one counts as a phone."""
        self.command(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=width < 600,
        )

    def prefer(self, scheme: str) -> None:
        """Prefer light or dark."""
        self.command("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def open(self, url: str) -> None:
        """Go to a page, and return once it has loaded."""
        self.command("Page.navigate", url=url)
        while self._read().get("method") != "Page.loadEventFired":
            pass

    def run(self, script: str) -> Any:
        """Return the value of a JavaScript expression, awaited if it is a promise."""
        answer = self.command("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def wait(self, condition: str) -> None:
        """Return once a JavaScript expression is true. The test's time limit ends the wait."""
        self.run(f"new Promise(done => {{ const look = () => {condition} ? done() : setTimeout(look, 50); look(); }})")

    def picture(self, file: Path, *, whole: bool = True) -> None:
        """Write a picture of the page."""
        answer = self.command("Page.captureScreenshot", captureBeyondViewport=whole)
        file.write_bytes(base64.b64decode(answer["data"]))
