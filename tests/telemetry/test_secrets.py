"""The URLs in a step's error lose their secrets wherever people see them, and nowhere else."""

import asyncio
import logging

import pytest

from orbit_lite import OrbitNode, actor, workflow
from orbit_lite.cli.main import main
from orbit_lite.errors import InvocationFailed
from orbit_lite.telemetry.logs import redact

ERROR = "no route to amqp://shop:{0}@broker/orders, nor to https://maps/v1?key={0}&page=2"
SECRET = "made-up"


@pytest.mark.parametrize(
    "text",
    [
        ERROR,
        "redis://:{0}@cache:6379/0",
        "postgresql+psycopg://me@server:{0}@[::1]:5432/db",
        "amqp://a:{0}@one,amqp://b:{0}@two",
        "https://{0}@git/shop.git",
        "Max retries exceeded with url: /v1?apiKey={0} (Caused by",
        "for url 'https://files/a?X-Amz-Signature={0}&sig={0}&access_token={0}&size=3'",
        "a text that was cut: amqp://shop:{0}…",
    ],
)
def test_a_url_loses_only_its_secrets(text):
    shown = text.format("[redacted]")
    assert redact(text.format(SECRET)) == redact(shown) == shown


@pytest.mark.parametrize("password", ["p@ss", "p/ss", "p:s#s?", "1234"])
def test_a_password_need_not_be_encoded(password):
    assert redact(f"amqp://shop:{password}@broker/a") == "amqp://shop:[redacted]@broker/a"


@pytest.mark.parametrize(
    "text", ["postgresql://orbit@db:5432/shop?schema=a", "http://web:80/users/ann@shop", "a@http://x:1,b@http://y:2"]
)
def test_a_url_without_secrets_stays(text):
    assert redact(text) == text


def send():
    raise ConnectionError(ERROR.format(SECRET))


@actor("Order")
class Order:
    @workflow
    async def fulfil(self) -> None:
        try:
            await self.context.step("send", send)
        except ConnectionError as error:
            raise InvocationFailed(str(error)) from error


async def test_operators_and_the_programs_log_see_no_secret_but_the_workflow_does(caplog, capsys):
    caplog.set_level(logging.INFO)
    async with OrbitNode(port=0, actors=[Order]) as node:
        run = await node.launch(node.actor(Order, "7").fulfil, id="first")
        with pytest.raises(InvocationFailed) as failure:
            await run.result()
        assert ERROR.format(SECRET) in failure.value.message
        texts = [caplog.text, (await run.status()).problem]
        for command in (["show", "Order", "7", "first", "--key-kind", "string"], ["list", "--status", "failed"]):
            await asyncio.to_thread(main, ["workflows", *command, "--json", "-e", node.url])
            texts.append(capsys.readouterr().out)
    for text in texts:
        assert ERROR.format("[redacted]") in text
        assert SECRET not in text
