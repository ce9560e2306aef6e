# The functions that .ci/run and .ci/full both need. They read this file in the root of the repository.

# from_apt PACKAGE...
from_apt() {
    [[ $EUID == 0 || -n ${CI:-} ]] && command -v apt-get >/dev/null || return 0
    local apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qq)
    ((EUID == 0)) || apt=(sudo --non-interactive "${apt[@]}")
    { "${apt[@]}" update && "${apt[@]}" install --no-install-recommends "$@"; } </dev/null >/dev/null ||
        echo "could not install $*: their tests are skipped" >&2
}

# The tests of etcd and PostgreSQL skip where the servers are missing, so Debian and Ubuntu get them first.
install_servers() {
    local missing=()
    command -v etcd >/dev/null || missing+=(etcd-server)
    command -v etcdctl >/dev/null || missing+=(etcd-client)
    command -v pgbouncer >/dev/null || missing+=(pgbouncer)
    command -v tinyproxy >/dev/null || missing+=(tinyproxy-bin)
    command -v nginx >/dev/null || missing+=(nginx-light)
    compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || missing+=(postgresql)
    ((${#missing[@]} == 0)) || from_apt "${missing[@]}"
}

# from_conda_forge FOLDER PACKAGE...
from_conda_forge() {
    micromamba create --yes --override-channels --channel conda-forge --prefix "$@" </dev/null >/dev/null
}

claimed=$(sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml)
oldest=${claimed%%$'\n'*} newest=${claimed##*$'\n'}
export PYENV_VERSION=${PYENV_VERSION:-$newest}:$oldest # else pyenv offers only the Python of .python-version
tools=$PWD/.cache/tools
export PATH=$PATH:$tools/actionlint/bin:$tools/mvn/bin:$tools/python$newest/bin:$tools/python$oldest/bin
optimized=$PWD/.cache/python-optimized
tmp_on_disk=${TMPDIR:-/tmp}

# need PROGRAM PACKAGE: install it from conda-forge, unless PATH has it.
need() {
    ! "$1" --version >/dev/null 2>&1 || return 0
    if ! command -v micromamba >/dev/null; then
        echo "$0: put $1 on PATH, or micromamba, which then installs it" >&2
        exit 1
    fi
    from_conda_forge "$tools/$1" "$2"
}

install_pythons() {
    need actionlint actionlint
    need "python$oldest" "python=$oldest.*"
    need "python$newest" "python=$newest.*=*_cp${newest/./}" # the build with the GIL
    # pyenv builds Python without optimizations, which costs a tenth of the time.
    unoptimized=$(python3 -c 'import sysconfig as s
print("" if "--enable-optimizations" in s.get_config_var("CONFIG_ARGS") else s.get_python_version())') || unoptimized=
    if [[ -z ${PYTHON:-} && $unoptimized ]] && command -v micromamba >/dev/null; then
        [[ -x $optimized/bin/python ]] || from_conda_forge "$optimized" "python=$unoptimized.*" || rm -rf "$optimized"
    fi
    choose_python
    ./scripts/test --version # makes the environment of nox, which all checks share
}

choose_python() {
    [[ -n ${PYTHON:-} || ! -x $optimized/bin/python ]] || export PYTHON=$optimized/bin/python
}

prepare() {
    together install_servers install_pythons
    choose_python
    # Temporary files go into memory, if 8 GiB fit there and may be executed.
    room=$(findmnt --noheadings --first-only --bytes --output AVAIL --options nonoexec /dev/shm 2>/dev/null) || room=0
    if [[ -z ${TMPDIR:-} ]] && ((room > 8 << 30)); then
        TMPDIR=$(mktemp -d /dev/shm/XXX) # short, for the paths of Unix sockets
        trap 'rm -rf "$TMPDIR"' EXIT
        chmod 1777 "$TMPDIR" # PostgreSQL runs as another user
        export TMPDIR
    fi
}

# together FUNCTION FUNCTION: run both at once. Fail if either fails.
together() {
    # A pipeline, because a job that starts with `&` ignores Ctrl-C.
    { "$1" </dev/null >&3 3>&- | "$2" </dev/null 3>&-; } 3>&1
}

# check NAME: run this session of nox. Its output grows in build/logs/, and is shown at its end.
check() {
    local outcome=passed log=build/logs/$1.log began=$SECONDS
    ./scripts/test --error-on-missing-interpreters -s "$1" </dev/null >"$log" 2>&1 || outcome=FAILED
    cat "$log"
    echo "== $1 $outcome after $((SECONDS - began)) s"
    [[ $outcome == passed ]]
}

# checks COUNT NAME...: run all these checks, COUNT at a time. Fail if any fails.
checks() {
    (($# > 1)) || return 0
    mkdir -p build/logs
    printf '%s\n' "${@:2}" | xargs -n 1 -P "$1" bash -c "$(declare -f check); check \"\$1\"" check || return 1
}
