# Installs what .ci/run and .ci/full both need. They read this file in the root of the repository.

# from_apt PACKAGE...
from_apt() {
    [[ $EUID == 0 || -n ${CI:-} ]] && command -v apt-get >/dev/null || return 0
    local apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qq)
    ((EUID == 0)) || apt=(sudo --non-interactive "${apt[@]}")
    { "${apt[@]}" update && "${apt[@]}" install --no-install-recommends "$@"; } </dev/null >/dev/null ||
        echo "could not install $*: their tests are skipped" >&2
}

# The tests of etcd and PostgreSQL skip where the servers are missing, so Debian and Ubuntu get them first.
missing=()
command -v etcd >/dev/null || missing+=(etcd-server)
command -v etcdctl >/dev/null || missing+=(etcd-client)
command -v pgbouncer >/dev/null || missing+=(pgbouncer)
command -v tinyproxy >/dev/null || missing+=(tinyproxy-bin)
command -v nginx >/dev/null || missing+=(nginx-light)
compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || missing+=(postgresql)
((${#missing[@]} == 0)) || from_apt "${missing[@]}"

# from_conda_forge FOLDER PACKAGE...
from_conda_forge() {
    micromamba create --yes --override-channels --channel conda-forge --prefix "$@" </dev/null >/dev/null
}

# The newest CPython that pyproject.toml claims, and actionlint, come from conda-forge unless PATH has them.
newest=$(sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml | tail -n 1)
tools=$PWD/.cache/tools-$newest
export PATH=$PATH:$tools/bin
if ! { "python$newest" -V && actionlint -version; } >/dev/null 2>&1; then
    if ! command -v micromamba >/dev/null; then
        echo "$0: put python$newest and actionlint on PATH, or micromamba, which then installs them" >&2
        exit 1
    fi
    from_conda_forge "$tools" "python=$newest.*=*_cp${newest/./}" actionlint
fi

# The quick tests use this machine's Python and disk. The later sessions take faster ones, if there are any.
use_faster_python_and_disk() {
    # pyenv builds Python without optimizations, which costs a tenth of the time.
    unoptimized=$(python3 -c 'import sysconfig as s
print("" if "--enable-optimizations" in s.get_config_var("CONFIG_ARGS") else s.get_python_version())') || unoptimized=
    if [[ -z ${PYTHON:-} && $unoptimized ]] && command -v micromamba >/dev/null; then
        optimized=$PWD/.cache/python-$unoptimized
        if [[ -x $optimized/bin/python ]] || from_conda_forge "$optimized" "python=$unoptimized.*"; then
            export PYTHON=$optimized/bin/python
        fi
    fi
    # Temporary files go into memory, if 8 GiB fit there and may be executed.
    room=$(findmnt --noheadings --first-only --bytes --output AVAIL --options nonoexec /dev/shm 2>/dev/null) || room=0
    if [[ -z ${TMPDIR:-} ]] && ((room > 8 << 30)); then
        TMPDIR=$(mktemp -d /dev/shm/XXX) # short, for the paths of Unix sockets
        trap 'rm -rf "$TMPDIR"' EXIT
        chmod 1777 "$TMPDIR" # PostgreSQL runs as another user
        export TMPDIR
    fi
}

# sessions NAME...: run sessions of nox one at a time, because the workers of one session use all processors.
sessions() {
    ./scripts/test --error-on-missing-interpreters -s "$@" </dev/null
}
