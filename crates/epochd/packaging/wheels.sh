# shellcheck shell=bash
# The two Python wheels. Each function writes one into the current folder.

wheel_platform() {
    case $(uname) in
    Darwin) echo "macosx_${OLDEST_MACOS/./_}_$(uname -m)" ;;
    *) echo "manylinux_${OLDEST_GLIBC/./_}_$(uname -m)" ;;
    esac
}

# Fails unless the oldest glibc has all symbols and libraries that the wheel $1 needs.
audit_wheel() {
    [[ $(uname) == Linux ]] || return 0
    local report pattern='following platform tag: "manylinux_2_([0-9]+)_'
    report=$(auditwheel show "$1")
    [[ ${report//$'\n'/ } =~ $pattern ]] && ((BASH_REMATCH[1] <= ${OLDEST_GLIBC#2.})) ||
        fail "$1 would not run with glibc $OLDEST_GLIBC. If you gave --binaries, leave that out.$report"
}

# Builds the client's wheel from the checkout $1, with the target folder $2. The separate build keeps the
# programs' features out of the module: see `tokio` in Cargo.toml.
client_wheel() {
    local out=$PWD options=(--profile dist --target-dir "$2")
    [[ $(uname) != Linux ]] || options+=(--compatibility "manylinux_${OLDEST_GLIBC/./_}")
    (cd "$1" && maturin build "${options[@]}" --manifest-path crates/epoch-python/Cargo.toml --out "$out") >&2
    audit_wheel epochd-*.whl
}

# Builds the programs' wheel from the checkout $1 and the programs in $2. maturin is not used, because it
# would pack the programs of only one crate.
programs_wheel() {
    local version base program
    version=$("$2/epochd" --version | cut -d ' ' -f 2)
    base=programs/epochd_programs-$version
    mkdir -p "$base.data/scripts" "$base.dist-info/licenses"
    for program in "${PROGRAMS[@]}"; do install "$2/$program" "$base.data/scripts/"; done
    cp "$1/LICENSE" "$base.dist-info/licenses/"
    cat >"$base.dist-info/METADATA" <<END
Metadata-Version: 2.4
Name: epochd-programs
Version: $version
Summary: The programs epochd, epochctl and epoch-gateway. The Python client is the package epochd.
License-Expression: Apache-2.0
License-File: LICENSE
END
    cat >"$base.dist-info/WHEEL" <<END
Wheel-Version: 1.0
Generator: epochd
Root-Is-Purelib: false
Tag: py3-none-$(wheel_platform)
END
    wheel pack programs >&2
    audit_wheel epochd_programs-*.whl
}
