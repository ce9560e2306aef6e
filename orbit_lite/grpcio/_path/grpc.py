"""What `import grpc` finds under `python -m orbit_lite.grpcio`, and in the stand-in for grpcio. It replaces itself."""

import sys

from orbit_lite.grpcio import install

if __name__ == "grpc":
    del sys.modules["grpc"]
    install()
