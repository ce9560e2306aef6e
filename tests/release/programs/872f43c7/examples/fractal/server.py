"""A service that draws the Mandelbrot set, and a page whose Python calls it. Run `./scripts/example fractal`."""

import asyncio
import cmath
import math
from collections.abc import AsyncIterator
from pathlib import Path

from fastapi import FastAPI
from fastapi.staticfiles import StaticFiles
from fractal_proto.fractal import Band, FractalBase, ListViewsRequest, View, Views

from orbit_lite.rpc import AsgiServer, InvalidArgument

WIDTH = 720
HEIGHT = 480
BAND_ROWS = 8
MAX_STEPS = 300
INSIDE = bytes([10, 14, 26, 255])
VIEWS = [
    View(name="Whole set", x=-0.65, y=0, span=3.8),
    View(name="Spiral", x=-0.7616, y=-0.0848, span=0.005),
    View(name="Seahorses", x=-0.7453, y=0.1127, span=0.016),
    View(name="Lightning", x=-0.1592, y=-1.0317, span=0.09),
]


class Fractal(FractalBase):
    async def list_views(self, request: ListViewsRequest) -> Views:
        return Views(views=VIEWS)

    async def render(self, view: View) -> AsyncIterator[Band]:
        if view.span < 1e-12:
            raise InvalidArgument("floats are too coarse to zoom in further")
        for top in range(0, HEIGHT, BAND_ROWS):
            yield await asyncio.to_thread(draw, view, top)


def draw(view: View, top: int) -> Band:
    pixel = view.span / WIDTH
    corner = complex(view.x, view.y) - complex(WIDTH, HEIGHT) * pixel / 2
    points = (corner + complex(column, row) * pixel for row in range(top, top + BAND_ROWS) for column in range(WIDTH))
    return Band(top=top, rgba=b"".join(map(colour_of, points)))


def colour_of(point: complex) -> bytes:
    """Choose a colour by how soon the point escapes."""
    if abs(1 - cmath.sqrt(1 - 4 * point)) < 1 or abs(point + 1) < 0.25:  # the set's two largest parts
        return INSIDE
    z = point
    for step in range(MAX_STEPS):
        if abs(z) > 16:
            smooth_steps = max(1, step + 4 - math.log2(math.log2(abs(z))))
            angle = 3.2 * math.log(smooth_steps) + 2.4
            return bytes([*(int(132 + 120 * math.cos(angle + shift)) for shift in (0, 0.5, 1)), 255])
        z = z * z + point
    return INSIDE


app = FastAPI()
app.mount("/rpc", AsgiServer([Fractal()]))
app.mount("/pyodide", StaticFiles(directory="node_modules/pyodide"))
app.mount("/packed", StaticFiles(directory="packed"))
app.mount("/", StaticFiles(directory=Path(__file__).with_name("public"), html=True))
