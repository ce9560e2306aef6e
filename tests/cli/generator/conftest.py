import importlib.resources

import pytest

from orbit_lite.cli.generator import protoc
from tests.cli.generator.packages import install, nullable
from tests.helpers.first_calls import first_and_later_calls, only_later_calls

__all__ = ["first_and_later_calls", "install", "nullable", "only_later_calls"]  # fixtures


@pytest.fixture(scope="session")
def make(tmp_path_factory, install):
    """Return a function from the texts of 0.proto, 1.proto … to their package, or to None if Google refuses them."""
    compiler = pytest.importorskip("grpc_tools.protoc", reason="the extra `generate` is not installed")
    from google.protobuf import descriptor_pb2, descriptor_pool

    root = tmp_path_factory.mktemp("protos")
    included = importlib.resources.files("grpc_tools") / "_proto"

    def make(*texts, nullable=False):
        names = [f"{at}.proto" for at in range(len(texts))]
        for name, text in zip(names, texts, strict=True):
            (root / name).write_bytes(text.encode(errors="surrogateescape"))
        options = [f"-I{root}", f"-I{included}", f"-o{root / 'set'}", "--include_imports", "--include_source_info"]
        if compiler.main(["protoc", *options, *names]):
            return None
        pool = descriptor_pool.DescriptorPool()
        try:
            for file in descriptor_pb2.FileDescriptorSet.FromString((root / "set").read_bytes()).file:
                pool.Add(file)
        except TypeError:  # it is stricter than protoc
            return None
        files = protoc.from_descriptor_set(root / "set", nullable=nullable).files
        return install(files, pool)

    return make
