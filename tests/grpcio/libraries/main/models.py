"""The client of Triton, and TensorBoard with its own data server."""

import time
from queue import Queue

import grpc
import numpy as np
import pytest
import tritonclient.grpc as triton
import tritonclient.grpc.aio as triton_aio
from tensorboard.context import RequestContext
from tensorboard.data import server_ingester
from tensorboard.summary import Writer
from tensorboard.util.grpc_util import ChannelCredsType
from tritonclient.grpc import service_pb2

#: 6 MB, which is above gRPC's default limit.
TENSOR = np.arange(1_500_000, dtype=np.float32)


@pytest.fixture
def inference(mock):
    def infer(data, context):
        request = service_pb2.ModelInferRequest.FromString(data)
        if request.model_name != "same":
            context.abort(grpc.StatusCode.NOT_FOUND, "no such model")
        outputs = [{"name": "y", "datatype": "FP32", "shape": TENSOR.shape}]
        return service_pb2.ModelInferResponse(outputs=outputs, raw_output_contents=request.raw_input_contents)

    def stream(requests, context):
        for data in requests:
            yield service_pb2.ModelStreamInferResponse(infer_response=infer(data, context))

    no_limit = [("grpc.max_receive_message_length", -1)]
    return mock(unary={"ModelInfer": infer}, two_way={"ModelStreamInfer": stream}, options=no_limit)


def inputs():
    return [triton.InferInput("x", TENSOR.shape, "FP32").set_data_from_numpy(TENSOR)]


def test_triton(inference):
    results = Queue()

    def keep(result, error):
        results.put(error or result)

    with triton.InferenceServerClient(inference) as client:
        results.put(client.infer("same", inputs()))
        future = client.async_infer("same", inputs(), keep)  # noqa: F841  # dropping it would cancel the call
        client.start_stream(keep)
        client.async_stream_infer("same", inputs())
        for _ in range(3):
            assert np.array_equal(results.get().as_numpy("y"), TENSOR)
        with pytest.raises(triton.InferenceServerException, match="no such model"):
            client.infer("other", inputs())


async def test_triton_aio(inference):
    async with triton_aio.InferenceServerClient(inference) as client:
        assert np.array_equal((await client.infer("same", inputs())).as_numpy("y"), TENSOR)


def test_tensorboard(tmp_path):
    writer = Writer(str(tmp_path / "training"))
    writer.add_scalar("loss", 0.5, step=1)
    writer.close()
    binary = server_ingester.get_server_binary()
    local = ChannelCredsType.LOCAL
    ingester = server_ingester.SubprocessServerDataIngester(
        binary, str(tmp_path), reload_interval=0, channel_creds_type=local
    )
    ingester.start()

    def scalars():
        return ingester.data_provider.read_scalars(
            RequestContext(), experiment_id="", plugin_name="scalars", downsample=9
        )

    with ingester._stdin_handle:  # the server ends with its input
        while not scalars():
            time.sleep(0.05)
        assert scalars()["training"]["loss"][0].value == 0.5
