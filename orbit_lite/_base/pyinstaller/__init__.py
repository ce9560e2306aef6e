"""The hook that PyInstaller finds through an entry point."""


def hook_dirs() -> list[str]:
    """Return the folders in which PyInstaller finds this library's hook."""
    return list(__path__)
