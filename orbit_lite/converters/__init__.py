"""Convert wire messages (orbit_proto) to domain values (orbit_lite.model) and back.

Each converter is a class with two methods, `to_proto(value)` and `from_proto(proto)`. `from_proto` returns a valid
domain value or raises ConversionError with the dotted path of the invalid field (`vote.vote`, `lease.expires_at`); it
never fills in a missing value. `to_proto` raises ConversionError for the few values that the wire cannot carry. Neither
changes which fields of the message are present.
"""

from orbit_lite.converters.commands import RaftCommandConverter
from orbit_lite.converters.keys import (
    AddressableReferenceConverter,
    KeyConverter,
    KeyKinds,
    NamespacedAddressableReferenceConverter,
    ReferenceTextConverter,
)
from orbit_lite.converters.messages import (
    ConnectionInfoResponseConverter,
    InvocationReasonConverter,
    InvocationRequestConverter,
    MessageContentConverter,
    MessageConverter,
    MessageTargetConverter,
)
from orbit_lite.converters.nodes import (
    AddressableLeaseConverter,
    NodeCapabilitiesConverter,
    NodeIdConverter,
    NodeInfoConverter,
    NodeLeaseConverter,
    NodeStatusConverter,
)
from orbit_lite.converters.raft import (
    AppendEntriesRequestConverter,
    AppendEntriesResponseConverter,
    LogEntryConverter,
    VoteRequestConverter,
    VoteResponseConverter,
)
from orbit_lite.converters.timestamps import TimestampConverter
from orbit_lite.converters.transactions import (
    TransactionIdConverter,
    TransactionMessageConverter,
    TransactionOperationConverter,
    TransactionStateConverter,
    TransactionTargetConverter,
    TransactionVoteConverter,
)

__all__ = [
    "AddressableLeaseConverter",
    "AddressableReferenceConverter",
    "AppendEntriesRequestConverter",
    "AppendEntriesResponseConverter",
    "ConnectionInfoResponseConverter",
    "InvocationReasonConverter",
    "InvocationRequestConverter",
    "KeyConverter",
    "KeyKinds",
    "LogEntryConverter",
    "MessageContentConverter",
    "MessageConverter",
    "MessageTargetConverter",
    "NamespacedAddressableReferenceConverter",
    "NodeCapabilitiesConverter",
    "NodeIdConverter",
    "NodeInfoConverter",
    "NodeLeaseConverter",
    "NodeStatusConverter",
    "RaftCommandConverter",
    "ReferenceTextConverter",
    "TimestampConverter",
    "TransactionIdConverter",
    "TransactionMessageConverter",
    "TransactionOperationConverter",
    "TransactionStateConverter",
    "TransactionTargetConverter",
    "TransactionVoteConverter",
    "VoteRequestConverter",
    "VoteResponseConverter",
]
