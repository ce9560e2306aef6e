"""gRPC's wire format on HTTP/2: header blocks, message frames, statuses, errors and details. Without I/O."""
