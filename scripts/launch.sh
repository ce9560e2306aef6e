# Finds a Python for launch.py, for the scripts in this folder. It needs only a POSIX sh. launch.cmd is for Windows.

# The oldest Python that will do is 3.$minor. A script may raise it.
minor=11

fail() {
    printf '%s: %s\n' "$0" "$1" >&2
    exit 1
}

# is_fit PYTHON: it is new enough, and has pip's installer unless uv is here.
is_fit() {
    "$1" -c "import sys; sys.exit(sys.version_info < (3, $minor))" 2>/dev/null &&
        { command -v uv >/dev/null || "$1" -c 'import ensurepip' 2>/dev/null; }
}

# Print the Python that PYTHON names, or the first fit one on PATH, or uv's, which uv downloads if it has none.
find_python() {
    if [ -n "${PYTHON:-}" ]; then
        is_fit "$PYTHON" && printf '%s\n' "$PYTHON"
        return
    fi
    for candidate in python3 python3.15 python3.14 python3.13 python3.12 python3.11 python; do
        is_fit "$candidate" && echo "$candidate" && return
    done
    command -v uv >/dev/null && uv run --no-project --python ">=3.$minor" python -c 'import sys; print(sys.executable)'
}

# launch COMMAND ARGUMENT...: become launch.py.
launch() {
    python=$(find_python) || fail "Python 3.$minor or newer is needed, or uv; found none${PYTHON:+ at PYTHON=$PYTHON}.
PYTHON=/path/to/python chooses a Python. On Debian and Ubuntu, it needs: apt install python3-venv"
    exec "$python" "$(dirname "$0")/launch.py" "$@"
}
