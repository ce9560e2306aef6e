"""The identity in a certificate: a name within a cluster, and its permissions there.

The certificate stores the identity as a URI among its subject alternative names:

    orbit://CLUSTER/NAME?roles=voter+node

Cluster and name are percent-encoded, and the roles are in the order of `Role`. So an identity has exactly one text.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote as percent_encoded
from urllib.parse import unquote

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import ParseError, quote
from orbit_lite.model.identifiers import DEFAULT_NAMESPACE, NodeId

_SCHEME: Final = "orbit://"
_ROLES: Final = "?roles="

#: Maximum length of the URI. A node id has at most 255 characters, which can need 12 each in percent-encoding.
LONGEST_URI: Final = 4096
#: The name in a certificate that all nodes of a cluster without Raft share.
ANY_NODE: Final = "*"


class Role(enum.Enum):
    """What an identity may do. Roles are independent: an operator is not a node."""

    VOTER = "voter"
    """Take part in the consensus log, as a voter or a learner."""
    NODE = "node"
    """Be a member of the cluster, and host actors."""
    CLIENT = "client"
    """Call actors."""
    OPERATOR = "operator"
    """Inspect and change the cluster."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity in a certificate: a name within a cluster, with at least one role.

    Attributes:
        cluster: the name of the cluster; not empty.
        name: the node id as text for a node, and any text for others; not empty.
    """

    cluster: str
    name: str
    roles: frozenset[Role]

    def __post_init__(self) -> None:
        if not self.cluster or not self.name:
            raise ParseError("identity: cluster and name may not be empty")
        if not self.roles:
            raise ParseError(f"identity {quote(self.name)!r}: has no role")
        try:
            size = len(self.uri)
        except UnicodeEncodeError:
            raise ParseError(f"identity {quote(self.name)!r}: surrogates have no UTF-8 form") from None
        if size > LONGEST_URI:
            raise ParseError(f"identity {quote(self.name)!r}: its text has more than {LONGEST_URI} characters")

    @classmethod
    def of_node(cls, cluster: str, node_id: NodeId, *roles: Role) -> Identity:
        """Return the identity of a node, with the role NODE and these further roles."""
        is_plain = node_id.namespace == DEFAULT_NAMESPACE and ":" not in node_id.key
        name = node_id.key if is_plain else f"{node_id.namespace}:{node_id.key}"
        return cls(cluster, name, frozenset({Role.NODE, *roles}))

    @classmethod
    def named(cls, cluster: str, name: str, roles: frozenset[Role]) -> Identity:
        """Return the identity with this name and these roles.

        If the roles include NODE, the name is a node id. A node id can be written in several ways, so the name is then
        converted to the id's standard text form.
        """
        return cls.of_node(cluster, NodeId.parse(name), *roles) if Role.NODE in roles else cls(cluster, name, roles)

    @property
    def node_id(self) -> NodeId | None:
        """The node that has this identity, or None for clients and operators."""
        return NodeId.parse(self.name) if self.roles & {Role.NODE, Role.VOTER} else None

    @property
    def _is_shared(self) -> bool:
        """Whether this identity stands for any node, and not for one particular node.

        Its name is `*`. The nodes of a cluster without Raft can all share one certificate with this identity.
        """
        return self.name == ANY_NODE and self.roles == {Role.NODE}

    @property
    def uri(self) -> str:
        """The URI by which a certificate states this identity."""
        roles = "+".join(role.value for role in Role if role in self.roles)
        return f"{_SCHEME}{percent_encoded(self.cluster, safe='')}/{percent_encoded(self.name, safe='')}{_ROLES}{roles}"

    @classmethod
    def parse(cls, uri: str) -> Identity:
        """Read the text of an identity. Raises ParseError for any text that `uri` would not return."""
        rest = uri.removeprefix(_SCHEME)
        cluster, slash, name = rest.partition("/")
        name, separator, roles = name.partition(_ROLES)
        if rest == uri or not slash or not separator or len(uri) > LONGEST_URI:
            raise ParseError(f"identity {quote(uri)!r}: expected {_SCHEME}CLUSTER/NAME{_ROLES}ROLE+ROLE")
        try:
            found = cls(unquote(cluster), unquote(name), frozenset(map(Role, roles.split("+"))))
        except ValueError:
            raise ParseError(
                f"identity {quote(uri)!r}: has a role other than {', '.join(role.value for role in Role)}"
            ) from None
        if found.uri != uri:
            raise ParseError(f"identity {quote(uri)!r}: must be written as {found.uri}")
        return found

    @classmethod
    def of_certificate(cls, certificate: Mapping[str, Any] | None) -> Identity | None:
        """Return the identity in a verified certificate, or None if it has none, as in certificates from other CAs.

        Args:
            certificate: the result of `ssl.SSLSocket.getpeercert`.

        Raises:
            ParseError: the identity is malformed, or the certificate has several.
        """
        names = certificate.get("subjectAltName", ()) if certificate else ()
        uris = [value for kind, value in names if kind == "URI" and value.lower().startswith(_SCHEME)]
        if not uris:
            return None
        if len(uris) > 1:
            raise ParseError(f"the certificate has {len(uris)} identities, the first {quote(uris[0])!r}")
        return _parsed_once(uris[0])

    def __str__(self) -> str:
        return f"{self.name} ({', '.join(role.value for role in Role if role in self.roles)})"


#: Cached: the same few peers keep connecting.
_parsed_once = lru_cache(1_000)(Identity.parse)
