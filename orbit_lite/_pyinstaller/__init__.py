"""The hook that PyInstaller finds through an entry point."""

__all__: list[str] = []


def hook_dirs() -> list[str]:
    """Return the folders in which PyInstaller finds this library's hook."""
    return list(__path__)
