# shellcheck shell=bash
# What scripts/package and the test of its packages share, beside scripts/lib/common.sh.

# Installs those of these Debian packages that are missing.
need() {
    local package missing=() as_root=()
    command -v dpkg-query >/dev/null ||
        fail "this needs Debian, with $*. Elsewhere, name the formats that you need, as in \`scripts/package wheels\`"
    for package; do
        [[ $(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null) == installed ]] ||
            missing+=("$package")
    done
    ((${#missing[@]})) || return 0
    ((EUID == 0)) || as_root=(sudo -n)
    "${as_root[@]}" true 2>/dev/null || fail "have root run: apt-get install ${missing[*]}"
    echo "installing ${missing[*]}" >&2
    "${as_root[@]}" apt-get update -qq >&2
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "${missing[@]}" >&2
}

# Builds the programs for the packages, and prints their folder.
packaged_build() {
    build_programs dist && echo "$target/${CARGO_BUILD_TARGET:+$CARGO_BUILD_TARGET/}dist"
}

# Prints the absolute path of the folder $1, after checking that it has all programs, that they run here, and
# that they have no planted bugs. Only a build with planted bugs contains the bugs' names
# (epoch-lab/src/planted.rs).
checked_binaries() {
    local program
    for program in "${PROGRAMS[@]}"; do
        "$1/$program" --version >/dev/null ||
            fail "$1/$program does not run: give a folder with the programs ${PROGRAMS[*]}, built for this host" 2
        ! grep -q --fixed-strings fence-outside-transaction "$1/$program" ||
            fail "$1/$program was built with the tests, and has their planted bugs. Build it with: cargo build --release ${PROGRAMS[*]/#/--bin }" 2
    done
    realpath "$1"
}
