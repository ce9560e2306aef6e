"""A node with shards, certificates and an admin port under uvloop: `python on_uvloop.py FOLDER`."""

import sys

import uvloop

from orbit_lite import ActorContext, OrbitNode, actor


@actor("Echo")
class Echo:
    context: ActorContext

    async def shard(self) -> int:
        return self.context.shard


async def main():
    node = OrbitNode(port=0, http_port=0, shards=2, new_cluster=True, secure=True, data_dir=sys.argv[1], actors=[Echo])

    def reload():
        print("reloaded", flush=True)
        return node.config

    await node.serve_forever(reload, on_ready=lambda: print(node.url, node.http_url, flush=True))
    print(node.state.value)


if __name__ == "__main__":
    uvloop.run(main())
