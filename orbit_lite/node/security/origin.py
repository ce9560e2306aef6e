"""The file in which a restore or a recovery tells the node's first start which cluster it continues.

The log cannot carry these facts: the node chooses its cluster id and its certificates before it opens the log, and the
keys may be copied in later.
"""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from orbit_lite._base.files import as_io_error
from orbit_lite._base.json_text import parse_json
from orbit_lite.errors import ConfigurationError
from orbit_lite.model.formats import check_format
from orbit_lite.security.cluster_file import write_private

ORIGIN_FILE: Final = "restored.json"
_FORMAT: Final = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """What a cluster that was restored from a backup knows about the original cluster.

    That is the original's ids, and the certificate authorities (CAs) that it last trusted. A restore saves this
    record in the data directory, where the node reads it at its first start.

    Attributes:
        cluster_id: the id of the restored cluster.
        founding: the id of this restore.
        former_ids: the ids of the earlier clusters from which the restored cluster descends.
        realm: the cluster's name in its certificates.
        roots: the certificates of the trusted CAs, oldest first.
        expires: when the last of these CAs expires.
        withdrawn: the digests of CAs that are no longer trusted.
        is_settled: whether the restored node has finished writing its CAs and its own certificate to the Raft log.
    """

    cluster_id: str
    founding: str
    former_ids: tuple[str, ...] = ()
    realm: str = ""
    roots: tuple[str, ...] = field(default=(), repr=False)
    expires: int = 0
    withdrawn: tuple[str, ...] = ()
    is_settled: bool = False

    @classmethod
    def read(cls, folder: Path) -> Origin | None:
        """Read the record that a restore from a backup has left in the data directory `folder`.

        Return None if there is no such record. Raises IoError, and ConfigurationError if the record is damaged.
        """
        path = folder / ORIGIN_FILE
        if not os.path.exists(path):
            return None
        try:
            with as_io_error(path):
                document = parse_json(path.read_bytes())
            check_format(str(path), document.pop("format"), _FORMAT)
            return cls(**document | {name: tuple(document[name]) for name in ("former_ids", "roots", "withdrawn")})
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            raise ConfigurationError(f"{path} is damaged: restore the backup again") from error

    def write(self, folder: Path) -> None:
        """Save this record atomically as `restored.json` in the data directory `folder`. Raises IoError."""
        write_private(folder / ORIGIN_FILE, json.dumps({"format": _FORMAT, **asdict(self)}, indent=2) + "\n")
