"""Support for grpclib's event listeners and codecs on a channel. This package is imported on first use."""
