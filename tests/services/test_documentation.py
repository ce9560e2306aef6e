"""docs/reference/services.md tells the truth."""

from __future__ import annotations

import re
from pathlib import Path

from orbit_lite import OrbitNode

PAGE = (Path(__file__).parents[2] / "docs" / "reference" / "services.md").read_text(encoding="utf-8")


async def test_the_table_names_the_services_of_a_node(tmp_path: Path) -> None:
    node = OrbitNode(new_cluster=True, node_id="node-1", data_dir=tmp_path, directory="etcd://localhost")
    try:
        served = {path.split("/")[1] for service in node._parts.services for path in service.__mapping__()}
    finally:
        await node.stop()
    table = PAGE.partition("| service | for |")[2].partition("\n\n")[0]
    assert set(re.findall(r"`([\w.]+\.\w+)`", table)) == served, (
        "give each service of a node a row in the table of docs/reference/services.md, and remove any other"
    )
