import re
import shutil
import subprocess
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[3] / "docs/raft/first-member.md"


@pytest.fixture
def certified(tmp_path):
    """Return a folder with the certificates of "Your first Raft cluster", and with `notebook.py`."""
    if not (shutil.which("openssl") and shutil.which("sh")):
        pytest.skip("needs the programs openssl and sh")
    [script] = re.findall(r"(?ms)^```text certify.sh\n(.*?)^```", PAGE.read_text("utf-8"))
    subprocess.run(["sh", "-c", script], cwd=tmp_path, check=True, capture_output=True)
    shutil.copy(Path(__file__).with_name("notebook.py"), tmp_path)
    return tmp_path
