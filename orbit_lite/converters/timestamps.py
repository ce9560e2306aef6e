"""Convert timestamps: aware UTC datetimes here, google.protobuf.Timestamp or Unix milliseconds on the wire.

betterproto maps a Timestamp to a datetime. So the decoder has already refused years outside 1..9999.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from orbit_lite._base.kinds import check_kind
from orbit_lite.errors import ConversionError

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)


class TimestampConverter:
    """Converts a datetime to and from betterproto's value for a Timestamp, and to and from Unix milliseconds (int64).

    Errors name no field; the converter of the enclosing message adds the field's name.
    """

    @staticmethod
    def to_proto(value: datetime) -> datetime:
        """Return the same moment in UTC. Raises ConversionError for a naive datetime and outside the years 1..9999."""
        try:
            if value.tzinfo is UTC:
                return value
        except AttributeError:
            check_kind("value", value, datetime)
            raise
        if value.utcoffset() is None:
            raise ConversionError("", f"{value} has no time zone")
        try:
            return value.astimezone(UTC)
        except OverflowError as error:
            raise ConversionError("", f"{value} is outside the years 1..9999 in UTC") from error

    @staticmethod
    def from_proto(proto: datetime) -> datetime:
        """Return the moment in UTC. Raises ConversionError for a naive datetime, which no decoder produces."""
        return TimestampConverter.to_proto(proto)

    @staticmethod
    def to_unix_ms(value: datetime) -> int:
        """Return the milliseconds since 1970, rounded down, and negative for an earlier moment.

        Raises ConversionError for a naive datetime, and outside the years 1..9999.
        """
        return (TimestampConverter.to_proto(value) - _EPOCH) // _MILLISECOND

    @staticmethod
    def from_unix_ms(milliseconds: int) -> datetime:
        """Return the moment in UTC. Raises ConversionError outside the years 1..9999."""
        try:
            return _EPOCH + timedelta(milliseconds=milliseconds)
        except OverflowError as error:
            raise ConversionError("", f"{milliseconds} ms since 1970 is outside the years 1..9999") from error
