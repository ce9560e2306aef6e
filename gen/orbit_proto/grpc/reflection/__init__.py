# ruff: noqa
# ruff: noqa: PGH004, RUF105
