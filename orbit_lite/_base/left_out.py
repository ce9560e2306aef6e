"""Says what to install if a program imports a module that the wheel of the network layer lacks."""

#: The entries of `orbit_lite` that this installation lacks. scripts/network_wheel.py fills in this line.
LEFT_OUT: tuple[str, ...] = ()


class NeedsFullInstall(ModuleNotFoundError):
    """A program has imported a module or name that the network layer lacks."""


def is_left_out(module: str) -> bool:
    """Return whether this installation lacks a module of the full library, or the module's package."""
    return any(f"{module}.".startswith(f"{path}.") for path in LEFT_OUT)


def refusal(name: str) -> NeedsFullInstall:
    """Return the error for the dotted name of a module or attribute that this installation lacks."""
    # Without `name=`: for `from package import module`, Python would replace an error that has it by its own.
    return NeedsFullInstall(
        f"{name} needs the full install of orbit-lite, and only its network layer is installed: "
        "run `pip install .` in orbit-lite's folder, or install the wheel without `+network`"
    )


class LeftOutFinder:
    """An import finder that refuses the modules in LEFT_OUT.

    It must come before Python's own finder. That would import a folder in which the full install has left only
    `__pycache__` as an empty package.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name in LEFT_OUT:
            raise refusal(name)
