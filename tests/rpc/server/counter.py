"""A service whose requests have many sub-messages."""

from grpclib.const import Cardinality, Handler

from orbit_proto.orbit.lite import RecordsCommit


class Counter:
    """Answers with the number of changes in the first request."""

    async def count(self, stream):
        request = await stream.recv_message()
        await stream.send_message(b"%d" % len(request.changes))

    def __mapping__(self):
        return {f"/t.Counter/{kind.name}": Handler(self.count, kind, RecordsCommit, bytes) for kind in Cardinality}
