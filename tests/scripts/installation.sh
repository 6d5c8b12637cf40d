# shellcheck shell=bash
# Installs, upgrades and removes the packages as the manual says, and logs in as identity.md says.
# EPOCHD_PARTS chooses among the parts. EPOCHD_BIN chooses other programs: those in its folder.
set -euo pipefail
source "$(dirname "$0")/../../scripts/lib/common.sh"
source "$checkout/scripts/lib/tools.sh"
source "$checkout/crates/epochd/packaging/common.sh"
source "$checkout/crates/epochd/packaging/toolchain.sh"

USUAL_PARTS=(archive debian hosts container manifests identity)
# chart.sh runs the last one.
PARTS=("${USUAL_PARTS[@]}" kubernetes)

IFS=', ' read -ra parts <<<"${EPOCHD_PARTS:-${USUAL_PARTS[*]}}"
for part in "${parts[@]}"; do
    is_among "$part" "${PARTS[@]}" || fail "EPOCHD_PARTS: '$part' is none of ${PARTS[*]}" 2
done
((EUID == 0)) || fail "it boots a container and creates network namespaces: run it as root"
makes_packages() { [[ ${parts[*]} != identity ]]; }
upgrades() { is_among debian "${parts[@]}" || is_among manifests "${parts[@]}"; }
boots_debian() { is_among debian "${parts[@]}" || is_among hosts "${parts[@]}"; }
need iproute2 jq openssl
! makes_packages || need curl runc
! boots_debian || need debootstrap systemd-container

if upgrades; then
    need_tools last-release
    old_binaries=$(checked_binaries "$EPOCHD_LAST_PROGRAMS")
fi
if [[ -n ${EPOCHD_BIN:-} ]]; then
    binaries=$(realpath -e "$(dirname "$EPOCHD_BIN")")
else
    use_build_tools "$target/package-tools"
    target_oldest_system "$target/package-tools"
    binaries=$(packaged_build)
fi

cgroups=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) ||
    fail "no cgroup2 file system is mounted, and systemd and runc need one"
cgroup=$cgroups$(sed -n 's/^0:://p' /proc/self/cgroup)/epochd-test-package-$$
# Work in /var/tmp, because /tmp may be in memory, or forbid device files.
work=$(mktemp -d --tmpdir=/var/tmp epochd-test-package.XXXXXX)
clean_up() {
    cd /
    if [[ -d $cgroup ]]; then
        echo 1 >"$cgroup/cgroup.kill"
        while grep -q 'populated 1' "$cgroup/cgroup.events"; do sleep 0.1; done
        find "$cgroup" -depth -type d -delete
    fi
    rm -rf --one-file-system "$work"
}
trap clean_up EXIT
mkdir "$cgroup"

# Runs a part with its own mounts, processes, cgroups and network. All of them end with it.
isolated() {
    mkdir "$cgroup/$1"
    (
        echo $BASHPID >"$cgroup/$1/cgroup.procs"
        export checkout binaries old_binaries LAST_RELEASE_COMMIT
        exec timeout --foreground --signal=KILL 45m \
            unshare --mount --net --pid --cgroup --ipc --uts --mount-proc --kill-child \
            bash "$checkout/tests/tests/system/packaging/$1.sh" </dev/null
    )
}

# Installs a minimal Debian with the packages $1, in root/.
clean_system() {
    unshare --mount debootstrap --variant=minbase --include="$1" bookworm root >debootstrap.log ||
        fail "debootstrap failed: $(tail -n 5 debootstrap.log)"
}

# Packages the old and the new programs in the given formats, into old/ and new/.
package_both() {
    "$checkout/scripts/package" --binaries "$old_binaries" --version "0.0.0-$LAST_RELEASE_COMMIT" --out old "$@"
    "$checkout/scripts/package" --binaries "$binaries" --out new "$@"
}

for part in "${parts[@]}"; do
    mkdir "$work/$part"
    cd "$work/$part"
    case $part in
    archive) "$checkout/scripts/package" --binaries "$binaries" --out . archive ;;
    debian)
        package_both deb
        clean_system systemd-sysv
        ;;
    hosts)
        "$checkout/scripts/package" --binaries "$binaries" --out new deb
        clean_system systemd-sysv,openssh-server,python3-apt,sudo
        # debootstrap cannot resolve Ansible's virtual dependencies.
        DEBIAN_FRONTEND=noninteractive chroot root sh -ec \
            'apt-get update; apt-get install -y --no-install-recommends ansible-core' &>ansible.log ||
            fail "Ansible was not installed: $(tail -n 5 ansible.log)"
        ;;
    container | kubernetes) "$checkout/scripts/package" --binaries "$binaries" --out new image chart ;;
    manifests) package_both image chart ;;
    esac
    ln -s "$tools/kubernetes/env" tools
    isolated "$part" || fail "the part $part failed"
done
echo "passed: ${parts[*]}"
