"""Tells PyInstaller what no import statement shows: the modules that load by name, the page, and the descriptors."""

from typing import Any

#: PyInstaller's own hook for Django collects the applications in INSTALLED_APPS.
_LEFT_OUT = ("orbit_lite._base.pyinstaller", "orbit_lite.django", "orbit_lite.node.testing", "orbit_lite.testing")


def hook(api: Any) -> None:
    """Add the modules, data files and package metadata that the library loads at run time to a PyInstaller build."""
    from PyInstaller.utils import hooks  # noqa: PLC0415  # tools that import every module need no PyInstaller

    for package in ("orbit_lite", "orbit_proto"):
        api.add_imports(*hooks.collect_submodules(package, lambda name: not name.startswith(_LEFT_OUT)))
        api.add_datas(hooks.collect_data_files(package))
    api.add_imports(*filter(hooks.can_import_module, ("opentelemetry.propagate", "opentelemetry.trace")))
    api.add_datas(hooks.copy_metadata("betterproto"))
