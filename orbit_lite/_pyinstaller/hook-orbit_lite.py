"""Tells PyInstaller what no import statement shows: the modules that load by name, the page, and the descriptors."""

from PyInstaller.utils.hooks import can_import_module, collect_data_files, collect_submodules, copy_metadata

_LEFT_OUT = ("orbit_lite._pyinstaller", "orbit_lite.testing")

hiddenimports = collect_submodules("orbit_lite", lambda name: not name.startswith(_LEFT_OUT))
hiddenimports += collect_submodules("orbit_proto")
hiddenimports += filter(can_import_module, ("opentelemetry.propagate", "opentelemetry.trace"))
datas = collect_data_files("orbit_lite") + collect_data_files("orbit_proto") + copy_metadata("betterproto")
