# shellcheck shell=bash
# Where tools come from: conda-forge, and the system's apt mirror. Each function installs into the
# current folder. None needs root, changes a setting of the system, or starts a service.

MICROMAMBA_VERSION=2.9.0
PY_RATTLER_VERSION=0.30.0

# Runs apt-get with package lists and downloads of its own, in the folder $1.
private_apt() {
    mkdir -p "$1"/{lists,cache/archives}/partial
    # The system's hooks would clean or report on the system's own lists.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >"$1/apt.conf"
    apt-get -qq -c "$1/apt.conf" -o "Dir::State::Lists=$1/lists" -o "Dir::Cache=$1/cache" \
        -o Debug::NoLocking=true -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)" "${@:2}"
}

# Unpacks packages of the system's release into ./root, with those dependencies that the system lacks.
unpack_packages() {
    local apt=$tools/.apt file
    command -v apt-get >/dev/null || fail "there is no apt-get here: install $* with your system's packages"
    # A mirror drops a package's file soon after an update.
    if [[ -z $(find "$apt/updated" -mmin -60 2>/dev/null) ]]; then
        # One source that fails need not be the one that has these packages.
        private_apt "$apt" update --error-on=any && touch "$apt/updated"
    fi
    rm -rf "$apt/cache/archives"
    private_apt "$apt" install --download-only --reinstall --no-install-recommends --yes "$@"
    for file in "$apt"/cache/archives/*.deb; do dpkg --extract "$file" root; done
}

# Unpacks the package $2 of Debian's release $1 into ./root. It must need no more than libc.
unpack_from_release() {
    local mirror keyring=/usr/share/keyrings/debian-archive-keyring.gpg
    local only=(-o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=/dev/null)
    [[ -f $keyring ]] || fail "$2 comes from Debian, and this is another system: put its programs on the PATH"
    # shellcheck disable=SC2016
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' \
        "Release: $(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" 'Component: main' | sed -n 1p)
    echo "deb [signed-by=$keyring] $mirror $1 main" >sources.list
    private_apt "$PWD/apt" "${only[@]}" update
    private_apt "$PWD/apt" "${only[@]}" download "$2"
    dpkg --extract ./*.deb root
    rm -r apt ./*.deb
}

# wrap PROGRAM [VARIABLE=VALUE...]: puts an unpacked program into ./bin, with its unpacked libraries.
wrap() {
    local libraries
    libraries=$(printf '%s:' "$PWD"/root/{,usr/}lib/"$(uname -m)"-linux-gnu{,/pulseaudio})
    local command=(/usr/bin/env "LD_LIBRARY_PATH=${libraries%:}" "${@:2}" "$PWD/$1")
    printf '#!/bin/bash\nexec %s "$@"\n' "${command[*]@Q}" >"bin/${1##*/}"
    chmod 755 "bin/${1##*/}"
}

# Links the system's program $1 into ./bin. Fails if there is none.
link_from_system() {
    local found
    found=$(PATH=$PATH:/usr/sbin command -v "$1") && ln -s "$found" bin/
}

# from_system PROGRAM [PACKAGE]: the system's program, or else the one in its package.
from_system() {
    ! link_from_system "$1" || return 0
    unpack_packages "${2:-$1}"
    if [[ -x root/usr/sbin/$1 ]]; then wrap "root/usr/sbin/$1"; else wrap "root/usr/bin/$1"; fi
}

# micromamba is itself a package of conda-forge. py-rattler, conda's client for Python, installs it.
install_micromamba() {
    ! link_from_system micromamba || return 0
    local python=python3
    if ! python3 -c 'import pip, sys; sys.exit(sys.version_info < (3, 10))' 2>/dev/null; then
        command -v apt-get >/dev/null || fail "install micromamba, or Python 3.10 or later with pip"
        unpack_packages python3-pip
        if [[ -e root/usr/bin/python3 ]]; then
            wrap root/usr/bin/python3
            python=bin/python3
        fi
    fi
    PYTHONPATH=root/usr/lib/python3/dist-packages "$python" -m pip install --quiet \
        --disable-pip-version-check --target rattler "py-rattler==$PY_RATTLER_VERSION"
    PYTHONPATH=rattler RATTLER_CACHE_DIR=$PWD/rattler/cache "$python" -c '
import asyncio, os, sys, rattler
system = rattler.VirtualPackage.detect()
records = asyncio.run(rattler.solve(["conda-forge"], [sys.argv[1]], virtual_packages=system))
asyncio.run(rattler.install(records, os.path.abspath("env"), show_progress=False))
' "micromamba==$MICROMAMBA_VERSION"
    rm -rf rattler root bin/python3
    ln -s ../env/bin/micromamba bin/
}

# conda_create PREFIX ARGUMENT...
conda_create() {
    install_tool micromamba
    "$tools/micromamba/bin/micromamba" create --yes --quiet --root-prefix "$tools/.conda" \
        --override-channels --channel conda-forge --prefix "$@"
}

# The packages of the environment $1. The lock is for x86-64: other processors need other packages.
conda_packages() {
    local list=conda.txt
    [[ $(uname -m) == x86_64 ]] || list=conda.in
    sed -n "s/^$1 //p" "$LOCKS/$list"
}

# from_conda ENVIRONMENT [PROGRAM...]: creates ./env, and links only these programs into ./bin.
from_conda() {
    local program
    # shellcheck disable=SC2046
    conda_create "$PWD/env" $(conda_packages "$1")
    for program in "${@:2}"; do ln -s "../env/bin/$program" bin/; done
}
