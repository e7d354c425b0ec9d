# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# Functions of the scripts in this folder. They run in the top folder of the source tree, unless
# they say otherwise.

say() { echo "${0##*/}: $*" >&2; }
die() { say "$@"; exit 1; }

# Prints the version of the source tree, such as 0.4.0-dev.
source_version() {
    sed -n -e 's/^project(qbd VERSION \([0-9.]*\) .*/\1/p' \
        -e 's/^set(QBD_VERSION_SUFFIX "\([^"]*\)".*/\1/p' CMakeLists.txt | tr -d '\n'
}

# Prints the time of the last commit in seconds. The files of a source archive all have that time.
commit_time() {
    { [ -e .git ] && git log -1 --format=%ct; } || stat -c %Y CHANGELOG.md
}

# Prints the version for dpkg and rpm. A tilde sorts a development build before its release. Its
# version also has the time of the last commit, so that a later build counts as an upgrade.
package_version() {
    local version
    version=$(source_version)
    case $version in
    *-*) echo "${version/-/\~}+git$(date -u -d "@$(commit_time)" +%Y%m%d.%H%M%S)" ;;
    *) echo "$version" ;;
    esac
}

# with_hooks FILE prints an installation script, with hooks.sh in place of its line #HOOKS#.
with_hooks() {
    sed -e '/^#HOOKS#$/ { r tools/packaging/hooks.sh' -e 'd }' "$1"
}

# debian_mirror LABEL prints the address from which this machine's apt gets that archive.
debian_mirror() {
    local address
    # shellcheck disable=SC2016 # apt expands the variable
    address=$(apt-get indextargets --format '$(REPO_URI)' "Label: $1" 2>/dev/null | sed -n 1p)
    [ -n "$address" ] || die "apt knows no archive with the label $1." \
        "Add it to the sources of apt if it is missing there, and run apt-get update."
    echo "$address"
}

# bootstrap SUITE TARGET MMDEBSTRAP-OPTION... creates a Debian system with its security updates,
# through this machine's mirrors and proxy. It may run in any folder.
bootstrap() {
    local suite=$1 target=$2 main security line options=()
    shift 2
    main=$(debian_mirror Debian) || exit
    security=$(debian_mirror Debian-Security) || exit

    while read -r line; do
        options+=("--aptopt=$line")
    done < <(apt-config dump --no-empty Acquire::http Acquire::https)

    # The new system has no ccache.
    env -u CMAKE_C_COMPILER_LAUNCHER mmdebstrap "${options[@]}" "$@" "$suite" "$target" \
        "deb $main $suite main" "deb $security $suite-security main"
}
