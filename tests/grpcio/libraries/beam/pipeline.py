"""Apache Beam runs a pipeline on its worker, which it reaches by gRPC."""

import apache_beam as beam
from apache_beam.runners.portability.fn_api_runner import FnApiRunner
from apache_beam.testing.util import assert_that, equal_to
from apache_beam.transforms.environments import EmbeddedPythonGrpcEnvironment


def test_beam():
    with beam.Pipeline(FnApiRunner(default_environment=EmbeddedPythonGrpcEnvironment.default())) as pipeline:
        counts = pipeline | beam.Create(["a", "b", "a"]) | beam.combiners.Count.PerElement()
        assert_that(counts, equal_to([("a", 2), ("b", 1)]))
