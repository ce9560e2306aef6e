"""An extension of griffe that shows each key of `**options: Unpack[…]` as a parameter."""

import griffe


class UnpackOptions(griffe.UnpackTypedDictExtension):  # type: ignore[misc]  # griffe is optional
    """Griffe's own extension, except that it leaves the TypedDicts as they are."""

    def on_class(self, **_: object) -> None:
        """Do nothing. The parent removes a TypedDict's keys, so that subclasses which it meets later inherit none."""
