"""Convert wire messages (orbit_proto) to domain values (orbit_lite.model) and back.

Each converter is a class with two methods, `to_proto(value)` and `from_proto(proto)`. `from_proto` returns a valid
domain value or raises ConversionError with the dotted path of the invalid field (`vote.vote`, `lease.expires_at`); it
never fills in a missing value. `to_proto` raises ConversionError for the few values that the wire cannot carry. Neither
changes which fields of the message are present.
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.converters.commands import RaftCommandConverter as RaftCommandConverter
    from orbit_lite.converters.keys import AddressableReferenceConverter as AddressableReferenceConverter
    from orbit_lite.converters.keys import KeyConverter as KeyConverter
    from orbit_lite.converters.keys import KeyKinds as KeyKinds
    from orbit_lite.converters.keys import (
        NamespacedAddressableReferenceConverter as NamespacedAddressableReferenceConverter,
    )
    from orbit_lite.converters.keys import ReferenceTextConverter as ReferenceTextConverter
    from orbit_lite.converters.messages import ConnectionInfoResponseConverter as ConnectionInfoResponseConverter
    from orbit_lite.converters.messages import InvocationReasonConverter as InvocationReasonConverter
    from orbit_lite.converters.messages import InvocationRequestConverter as InvocationRequestConverter
    from orbit_lite.converters.messages import MessageContentConverter as MessageContentConverter
    from orbit_lite.converters.messages import MessageConverter as MessageConverter
    from orbit_lite.converters.messages import MessageTargetConverter as MessageTargetConverter
    from orbit_lite.converters.nodes import AddressableLeaseConverter as AddressableLeaseConverter
    from orbit_lite.converters.nodes import NodeCapabilitiesConverter as NodeCapabilitiesConverter
    from orbit_lite.converters.nodes import NodeIdConverter as NodeIdConverter
    from orbit_lite.converters.nodes import NodeInfoConverter as NodeInfoConverter
    from orbit_lite.converters.nodes import NodeLeaseConverter as NodeLeaseConverter
    from orbit_lite.converters.nodes import NodeStatusConverter as NodeStatusConverter
    from orbit_lite.converters.raft import AppendEntriesRequestConverter as AppendEntriesRequestConverter
    from orbit_lite.converters.raft import AppendEntriesResponseConverter as AppendEntriesResponseConverter
    from orbit_lite.converters.raft import LogEntryConverter as LogEntryConverter
    from orbit_lite.converters.raft import VoteRequestConverter as VoteRequestConverter
    from orbit_lite.converters.raft import VoteResponseConverter as VoteResponseConverter
    from orbit_lite.converters.timestamps import TimestampConverter as TimestampConverter
    from orbit_lite.converters.transactions import TransactionIdConverter as TransactionIdConverter
    from orbit_lite.converters.transactions import TransactionMessageConverter as TransactionMessageConverter
    from orbit_lite.converters.transactions import TransactionOperationConverter as TransactionOperationConverter
    from orbit_lite.converters.transactions import TransactionStateConverter as TransactionStateConverter
    from orbit_lite.converters.transactions import TransactionTargetConverter as TransactionTargetConverter
    from orbit_lite.converters.transactions import TransactionVoteConverter as TransactionVoteConverter

_lazy.offer(__name__)
