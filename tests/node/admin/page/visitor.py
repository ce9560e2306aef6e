"""A person in front of the admin page."""

import asyncio
import http.client
import json
import subprocess
import sys
import time
from contextlib import closing
from urllib.parse import urlencode, urlsplit

#: Seconds for which a visitor waits for something to appear.
PATIENCE = 90


def shell_words(command):
    program = "import json, sys; print(json.dumps(sys.argv[1:]))"
    shell = ["bash", "-c", f'"$0" -X utf8 -S -c "$1" {command}', sys.executable, program]
    return json.loads(subprocess.run(shell, check=True, capture_output=True).stdout)


async def post(node, path, request, token="", *, in_body=False):
    """Send a request without a browser, as a query or in the body. Return the answer's status and text."""
    fields = urlencode(request)
    target, body = (path, fields) if in_body else (f"{path}?{fields}", None)

    def send():
        with closing(http.client.HTTPConnection(urlsplit(node.http_url).netloc)) as connection:
            connection.request("POST", target, body, {"authorization": f"Bearer {token}"})
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    return await asyncio.to_thread(send)


class Visitor:
    """Drives a browser from the loop of the node."""

    def __init__(self, browser):
        self.browser = browser

    async def run(self, script):
        return await asyncio.to_thread(self.browser.run, script)

    async def command(self, method, **parameters):
        await asyncio.to_thread(self.browser.command, method, **parameters)

    async def open(self, url):
        await asyncio.to_thread(self.browser.open, "about:blank")
        await asyncio.to_thread(self.browser.open, url)

    async def wait(self, condition):
        deadline = time.monotonic() + PATIENCE
        while not await self.run(f"Boolean({condition})"):
            assert time.monotonic() < deadline, (
                f"{condition}, on this page: {await self.run('document.body.innerText')}"
            )
            await asyncio.sleep(0.05)

    async def sees(self, selector, text):
        found = f"document.querySelector({selector!r})"  # a hidden element has an innerText, too
        await self.wait(f"{found}?.checkVisibility() && {found}.innerText.includes({json.dumps(text)})")

    async def texts(self, selector):
        return await self.run(f"[...document.querySelectorAll({selector!r})].map(match => match.textContent)")

    async def press(self, selector):
        """Use a visible link or button by keyboard."""
        found = f"document.querySelector({selector!r})"
        await self.wait(f"({found}?.focus(), {found} === document.activeElement)")
        await self.command("Input.dispatchKeyEvent", type="keyDown", key="Enter", windowsVirtualKeyCode=13, text="\r")

    async def sign_in(self):
        await self.wait("token.checkVisibility()")
        await self.run("token.value = 'operator'; token.form.requestSubmit()")

    async def click(self, selector, *, again_after=None, count=1):
        """Click with the mouse, after a look at the page.

        again_after: seconds until a second click at the same place, whatever is there by then.
        count: the number that the system gives the second click; 2 if it has recognised a double click.
        """
        found = f"document.querySelector({selector!r})"
        aim = f"""(() => {{
            const target = {found};
            target.scrollIntoView({{ block: "center" }});
            window.hasHit = false;
            addEventListener("click", event => {{  // a click that misses must do nothing else
                hasHit = target.contains(event.target);
                if (!hasHit) {{ event.preventDefault(); event.stopPropagation(); }}
            }}, {{ once: true, capture: true }});
            const box = target.getBoundingClientRect();
            return {{ x: box.x + box.width / 2, y: box.y + box.height / 2 }};
        }})()"""
        for _ in range(5):  # a new row above may move the target away
            await self.wait(f"{found}?.checkVisibility() && !{found}.ariaDisabled")
            await asyncio.sleep(0.7)
            place, began = await self.run(aim), time.time()
            await self._click(place, began, 1)
            if await self.run("hasHit"):
                break
        else:
            raise AssertionError(f"{selector} takes no click")
        if again_after is not None:
            await asyncio.sleep(began + again_after - time.time())
            await self._click(place, began + again_after, count)  # the time of the hand, also on a busy machine

    async def _click(self, place, at, count):
        for kind in ("mousePressed", "mouseReleased"):
            event = {"type": kind, "button": "left", "clickCount": count, "timestamp": at}
            await self.command("Input.dispatchMouseEvent", **event, **place)

    async def fill(self, selector, text):
        """Replace the text of a field, as by pasting."""
        found = f"document.querySelector({selector!r})"
        await self.wait(f"({found}.focus(), {found}.select(), {found} === document.activeElement)")
        await self.command("Input.insertText", text=text)

    async def shown(self, selector):
        """Return texts as they are drawn, in which blanks may have collapsed."""
        return await self.run(f"[...document.querySelectorAll({selector!r})].map(match => match.innerText)")

    async def methods(self):
        """Return the table of methods: the cells of each row, by the method's name."""
        cells = "[...row.querySelectorAll('span, small, .number')].map(cell => cell.textContent)"
        return {name: rest for name, *rest in await self.run(f"[...methods.rows].map(row => {cells})")}


EVIL = "<img src=x onerror=alert(1)>"
