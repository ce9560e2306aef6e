"""The cache of the versions of records that have left the layers."""

from orbit_lite.actors.store import layers


class Tables:
    def __init__(self):
        self.asked = []

    def record(self, actor):
        self.asked.append(actor)
        return 1, 7, b"state"


def test_the_cache_of_versions_spares_the_tables_up_to_its_limit(monkeypatch):
    monkeypatch.setattr(layers, "_MOST_VERSIONS", 10)
    tables = Tables()
    records = layers.Layers(tables, 0)
    actors = [f"Account:s:{number}" for number in range(100)]
    cached = []
    for index, actor in enumerate(actors, 1):
        records.recent.records[actor] = 1, 7, b"state"
        records.begin_layer(index)
        tables.asked.clear()
        assert {records.version_of(earlier)[:2] for earlier in actors[:index]} == {(1, 7)}
        cached.append(index - len(tables.asked))
    assert max(cached) == 10 + 2  # one layer may exceed the limit, and another one is not written yet
