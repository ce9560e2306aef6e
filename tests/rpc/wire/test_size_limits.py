"""`max_send_size` limits what a side sends, and leaves `max_message_size` for what it receives."""

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import ResourceExhausted, ServerConfig, TransportConfig
from tests.helpers.echo import PATH
from tests.rpc.web.hosting import both_carriers


async def sized_reply(call):
    request = await call.recv_message()
    await call.send_message(StringValue("x" * (int(request.value) - 2)))


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize(
    ("options", "max_request", "max_reply"),
    [
        ({"server_config": ServerConfig(max_message_size=50, max_send_size=100)}, 50, 100),
        ({"server_config": ServerConfig(max_message_size=100, max_send_size=50, compression="gzip")}, 100, 50),
        ({"server_config": ServerConfig(max_message_size=50)}, 50, 50),
        ({"config": TransportConfig(max_message_size=50, max_send_size=100)}, 100, 50),
        ({"config": TransportConfig(max_message_size=100, max_send_size=50)}, 50, 100),
        ({"config": TransportConfig(max_message_size=50)}, 50, 50),
    ],
)
@both_carriers
async def test_each_direction_takes_its_limit_and_no_byte_more(serve, options, max_request, max_reply, is_stream):
    served = await serve(sized_reply, **options)

    async def call(request_size, reply_size):
        text = str(reply_size).zfill(request_size - 2)  # the tag and the length take two bytes
        if is_stream:
            return StringValue(await served.unary(text))
        return await served.channel.unary_unary(PATH, StringValue(text), StringValue)

    assert len(bytes(await call(max_request, max_reply))) == max_reply
    with pytest.raises(ResourceExhausted, match=f"limit of {max_request} bytes"):
        await call(max_request + 1, max_reply)
    with pytest.raises(ResourceExhausted, match=f"limit of {max_reply} bytes"):
        await call(max_request, max_reply + 1)
