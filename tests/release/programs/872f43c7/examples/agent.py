"""An agent on Flask: a history of any length, streamed tokens, and a person's approval before it acts."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import asdict, dataclass

from flask import Flask, Response, request

from orbit_lite import ActorContext, BlockingClient, DurableList, actor, read_only, step_key, workflow


@dataclass
class Message:
    role: str
    text: str


async def model(messages: list[Message]) -> AsyncIterator[str]:
    """Stand in for a language model."""
    question = messages[-1].text
    answer = f"ACTION: {question}" if "refund" in question else f"I have read {len(messages)} messages."
    for word in answer.split():
        await asyncio.sleep(0.05)
        yield f"{word} "


async def generate(context: ActorContext, messages: list[Message]) -> str:
    text = ""
    async for token in model(messages):
        context.draft(token)
        text += token
    return text.strip()


async def act(action: str) -> str:
    """Stand in for a tool with an effect."""
    print(f"{action}, under the idempotency key {step_key()}")
    return "Done."


@actor("Agent", events=Message)
class Agent:
    history: DurableList[Message]
    context: ActorContext

    @workflow
    async def answer(self, question: str) -> str:
        step = self.context.step
        recent = await step("question", self._add, Message("user", question))
        text = await step("model", generate, self.context, recent, retries=3, timeout="5m")
        await step("answer", self._add, Message("assistant", text))
        if text.startswith("ACTION:"):
            is_approved = await self.context.wait("approval", timeout="3d")
            text = await step("tool", act, text) if is_approved else "Not approved."
            await step("result", self._add, Message("tool", text))
        return text

    async def _add(self, message: Message) -> list[Message]:
        end = self.history.append(message) + 1
        self.context.publish(message)
        return await self.history.slice(max(0, end - 20), end)

    async def decide(self, run: str, is_approved: bool) -> None:
        self.context.signal("approval", is_approved, run=run)

    @read_only
    async def page(self, start: int) -> list[Message]:
        return await self.history.slice(start, start + 100)


orbit = BlockingClient()
app = Flask(__name__)


@app.post("/<chat>/questions")
def ask(chat: str) -> dict[str, str]:
    run = orbit.launch(orbit.actor(Agent, chat).answer, request.form["text"], id=request.headers.get("Idempotency-Key"))
    return {"run": run.id}


@app.post("/<chat>/approvals")
def decide(chat: str) -> dict[str, str]:
    agent, run = orbit.actor(Agent, chat), request.form["run"]
    agent.decide(run, request.form["approve"] == "yes")
    return {"text": orbit.get_run(agent.answer, run).result()}


@app.get("/<chat>/history")
def history(chat: str) -> list[dict[str, str]]:
    return [asdict(message) for message in orbit.actor(Agent, chat).page(request.args.get("start", 0, type=int))]


@app.get("/<chat>/live")
def live(chat: str) -> Response:
    events = orbit.events(orbit.actor(Agent, chat), drafts=True)
    return Response(events.sse(request.headers.get("Last-Event-ID")), mimetype="text/event-stream")
