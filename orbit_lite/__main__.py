"""python -m orbit_lite"""

import sys

from orbit_lite.cli.main import _program

sys.exit(_program())
