"""A live auction on FastAPI: every browser sees each bid at once, and a scheduled call ends the sale."""

from dataclasses import dataclass

from fastapi import FastAPI, HTTPException
from fastapi.responses import HTMLResponse, StreamingResponse

from orbit_lite import ActorContext, OrbitClient, actor, read_only


@dataclass
class Bid:
    bidder: str
    amount: int


@dataclass
class Lot:
    best: Bid | None = None
    is_sold: bool = False


class Refused(Exception):
    pass


@actor("Auction", errors=[Refused])
class Auction:
    state: Lot
    context: ActorContext

    async def bid(self, bid: Bid) -> None:
        if self.state.is_sold:
            raise Refused("The lot is sold.")
        if bid.amount <= (best := self.state.best.amount if self.state.best else 0):
            raise Refused(f"Bid more than {best}.")
        self.state.best = bid
        self.context.later("sell", after="1m", name="hammer")  # replaces the call of the last bid

    async def sell(self) -> None:
        self.state.is_sold = True

    @read_only
    async def lot(self) -> Lot:
        return self.state


orbit = OrbitClient()
app = FastAPI()


@app.post("/lots/{name}/bids")
async def place_bid(name: str, bid: Bid) -> None:
    try:
        await orbit.actor(Auction, name).bid(bid)
    except Refused as error:
        raise HTTPException(409, str(error)) from None


@app.get("/lots/{name}/live")
async def live(name: str) -> StreamingResponse:
    return StreamingResponse(orbit.watch(orbit.actor(Auction, name).lot).sse(), media_type="text/event-stream")


@app.get("/", response_class=HTMLResponse)
async def page() -> str:
    return """<!doctype html>
<html lang="en"><meta name="viewport" content="width=device-width"><title>Auction</title><link rel="icon" href="data:,">
<body style="font: 1.2rem system-ui; max-width: 30rem; margin: 2rem auto; padding: 0 1rem">
<h1 id="best" aria-live="polite">Connecting</h1>
<form id="form">
  <p><label>Name <input id="bidder" required></label>
  <p><label>Amount <input id="amount" type="number" min="1" required></label>
  <p><button id="button">Bid</button> <output id="problem"></output>
</form>
<p>The lot is sold a minute after the last bid. Open this page twice, or add ?lot=clock for another lot.
<script>
const url = "/lots/" + encodeURIComponent(new URLSearchParams(location.search).get("lot") ?? "vase");
new EventSource(url + "/live").onmessage = (event) => {
  const lot = JSON.parse(event.data), verb = lot.is_sold ? "buys for" : "bids";
  best.textContent = lot.best ? `${lot.best.bidder} ${verb} ${lot.best.amount}` : "No bid yet";
  button.disabled = lot.is_sold;
};
form.onsubmit = async (event) => {
  event.preventDefault();
  const body = JSON.stringify({bidder: bidder.value, amount: amount.valueAsNumber});
  const reply = await fetch(url + "/bids", {method: "POST", headers: {"Content-Type": "application/json"}, body});
  problem.textContent = reply.ok ? "" : reply.status == 409 ? (await reply.json()).detail : "The bid has failed.";
};
</script>"""
